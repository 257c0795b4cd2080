"""Recognizes the data of the services that come with totora, so that no command needs --objects for it."""

from functools import partial
from pathlib import Path
from typing import Final, Literal

import click

from ...facade.machine_api import codec_of
from ...facade.plugin import together
from ...offline.past import open_past
from ...raft.wire.handshake import Welcome
from ...schema.catalog import Catalog
from ...schema.entry_types import EntryTypes
from ...state.machine.signature import signature_of
from ...version_numbers import library_of
from .cluster_options import ClusterOptions
from .exits import Failed
from .running import first_welcome, run
from .user_code import DEFAULT_DATABASE, import_named, machine_in
lazy from ...sqlite.saving.plain_file import saved_rows
lazy from ...sqlite.schema.scripts import Scripts

SERVED: Final = "totora.cli.etcd.served_objects:served_objects"
"""The MODULE:NAME of the objects that `totora serve` and `totora etcd` run."""

_FOR_SQL: Final = "For a SQL database, use totora sql, or totora export --sqlite."


def service_name(given: str | None, source: ClusterOptions | Path, *, accepts_machine: bool = False) -> str:
    """Return the MODULE:NAME of the service that a command should load.

    That is `given`, the value of --objects, or else the built-in service that the cluster or its files belong to.

    Raises UsageError or Failed if there is neither.
    """
    if given is not None:
        return given
    objects = kind_of_objects(source)
    if objects == "served":
        return SERVED
    if objects == "database" or (objects == "none" and not accepts_machine):
        raise Failed(f"this data has no replicated objects. {_FOR_SQL}")
    if objects == "none" and isinstance(source, Path) and is_default_database(source):
        return DEFAULT_DATABASE
    raise click.UsageError(f"Missing option '--objects' with your service. {_FOR_SQL}")


def kind_of_objects(source: ClusterOptions | Path) -> Literal["none", "database", "served", "own"]:
    """Find out which kind of state a running cluster, a data directory or a backup has.

    none: a log or a state machine, without replicated objects.
    database: a running cluster whose state machine has only the calls of SQL connections.
    served: the objects of `totora serve`.
    own: objects of the user. Data of a release that stored no types counts as this too.
    """
    if isinstance(source, Path):
        if not (stored := _catalog_in(source)).objects:
            return "none" if stored.commands else "own"
        return "served" if _is_of(SERVED, stored) else "own"
    welcome = run(partial(first_welcome, source), "at once", use_uvloop=False)
    if not welcome.stored_types:
        return "database" if _has_calls_of_default_database(welcome) else "none"
    types = _types_of(SERVED)
    is_same = (welcome.interface, welcome.stored_types) == (types.interface_digest, types.stored_digest)
    return "served" if is_same else "own"


def is_default_database(source: Path) -> bool:
    """Whether a data directory or a backup belongs to the built-in service for SQL connections.

    This is also true for the data of Django's service. The built-in service lacks Django's SQL functions, but can
    still replay that log, because their results are recorded in it.
    """
    if not _is_of(DEFAULT_DATABASE, _catalog_in(source)):
        return False
    # The saved tables are checked too, because a user's subclass with its own `tables` may have the same calls.
    with saved_rows(source) as rows:
        return rows is None or Scripts("SqlDatabase", "", {}).have_built(rows.position)


def _has_calls_of_default_database(welcome: Welcome) -> bool:
    """Whether a node's handshake announces the same calls as the built-in service for SQL connections.

    Logs and most state machines announce none. The service is not imported for them, because Python may lack the module
    sqlite3.
    """
    return welcome.interface != 0 and welcome.interface == _types_of(DEFAULT_DATABASE).interface_digest


def _catalog_in(source: Path) -> Catalog:
    with open_past(source, checks_parts=False) as past:
        return Catalog.decode(past.schemas) or Catalog()


def _is_of(name: str, stored: Catalog) -> bool:
    own = _types_of(name).catalog
    return _calls_of(stored) == _calls_of(own) and stored.version == own.version


def _calls_of(catalog: Catalog) -> set[str]:
    """Return the names of a program's commands, without those that later releases of totora have added.

    Earlier data lacks those, although it belongs to the same service.
    """
    return {name for name, each in catalog.commands.items() if not library_of(each.since)}


def _types_of(name: str) -> EntryTypes:
    machine = machine_in(found := import_named(name))
    return codec_of(None, signature_of(together(found, None)) if machine is None else machine.signature).types
