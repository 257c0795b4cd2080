"""Keeps a session of SQLAlchemy from hiding that the cluster has rolled its transaction back ("lost" it).

A failed flush rolls its transaction back. If the program catches that error, its block ends normally, without a commit.
Programs may replace or wrap errors, so only the connection is asked whether its transaction was lost.
"""

import logging
from typing import Any, Final
from weakref import WeakKeyDictionary

from sqlalchemy import Connection, Engine, event
from sqlalchemy.orm import Session, SessionTransaction

from ...raft.system.log_messages import log_event

_LOSS: Final = "totora_loss"
"""The key in a pooled connection's `info` for the error that had aborted its transaction before the rollback."""

_connection_infos: Final = WeakKeyDictionary[SessionTransaction, list[dict[str, Any]]]()
"""The `info` of each connection that a session's transaction uses. A session has a connection for each engine."""


def before_rollback(pooled: Any) -> None:
    """Remember the error that has aborted this connection's transaction, if any, because the rollback clears it."""
    if (loss := pooled.dbapi_connection._loss) is not None:
        pooled.info[_LOSS] = str(loss)


def _after_begin(_: Session, transaction: SessionTransaction, connection: Connection) -> None:
    if connection.dialect.driver == "totora":
        connection.info.pop(_LOSS, None)
        _connection_infos.setdefault(transaction, []).append(connection.info)


def _after_rollback(session: Session, _: SessionTransaction) -> None:
    root = session.get_transaction()
    if root is None:  # The program itself has ended the transaction.
        return
    losses = [info.pop(_LOSS) for info in _connection_infos.get(root, ()) if _LOSS in info]
    if not losses:
        return
    # The transaction was aborted, so the user's `with session.begin():` must not end as if it had committed.
    # No event of SQLAlchemy distinguishes the end of that block from `rollback()`.
    # So this replaces a private method, which a test covers, to make the transaction look active.
    # The block then tries to commit, and SQLAlchemy raises the error of the flush as a PendingRollbackError.
    vars(root).update(_transaction_is_active=lambda: session.get_transaction() is root)
    if not isinstance(session.bind, Engine):
        # The session may use a connection that the user has opened, also through `binds` or `get_bind`.
        # A block of `engine.begin()` has no event or replaceable method with which its end could be made to fail.
        # So the aborted transaction can only be logged.
        log_event(logging.ERROR, "session_lost_transaction", {"why": losses[0]})


event.listen(Session, "after_begin", _after_begin)
event.listen(Session, "after_soft_rollback", _after_rollback)
