"""The members of `sqlite3.Connection` that execute no statements, and why `db` refuses most of them."""

from __future__ import annotations

import sqlite3
from typing import Final

from ..class_names import encoded_as

ERRORS: Final = (
    "DataError",
    "DatabaseError",
    "Error",
    "IntegrityError",
    "InterfaceError",
    "InternalError",
    "NotSupportedError",
    "OperationalError",
    "ProgrammingError",
    "Warning",
)

_REASONS: Final = {
    "totora begins and ends the transactions": "autocommit in_transaction isolation_level",
    "totora opens, sets up and closes the connections": (
        "close getconfig getlimit interrupt set_authorizer set_progress_handler set_trace_callback setconfig "
        "setlimit text_factory"
    ),
    "the other replicas would lack that code, so compute the value in Python": (
        "create_aggregate create_collation create_function create_window_function enable_load_extension "
        "load_extension"
    ),
    "use `totora export --sqlite` and `totora restore`": "backup deserialize iterdump serialize",
    "read and write the value with a statement": "blobopen",
    "it differs between replicas, so use `rowcount`": "total_changes",
}
REFUSED: Final = {name: reason for reason, names in _REASONS.items() for name in names.split()}


@encoded_as("totora.sqlite.other_members:UnsupportedMember")
class UnsupportedMember(sqlite3.NotSupportedError, AttributeError):
    """It is also an AttributeError, so that `hasattr` works."""
