"""`totora sql`: reads and corrects the rows of a service that accepts SQL."""

from __future__ import annotations

import signal
import sqlite3
import sys
from collections.abc import Sequence
from contextlib import closing
from functools import partial
from typing import Final

import click

from ...errors import ConfigurationError, OutcomeUnknown, RaftError
from ...sqlite import SqlDatabase
from ..support import ctrl_c
from ..support.cluster_options import ClusterOptions, cluster_options
from ..support.exits import Failed, Interrupted, Undecided, discard
from ..support.running import is_of_another_type, new_client, run, why_failed
from ..support.sql_input import Script, read_script
from ..support.sql_output import Result
from ..support.text import count, why
from ..support.user_code import DEFAULT_DATABASE, import_named, machine_in

_HELP: Final = """Execute SQL statements from the argument, or from the standard input.

\b
totora sql "SELECT * FROM events"
totora sql --write < corrections.sql

Only with --write may they change anything. Then all are one transaction, which the first error undoes.
The service must accept SQL: it is totora.sqlite.default:service, or its class is a SqlDatabase.

--json: an object for each statement, with columns, rows and changes.

Exit code: 1 and 2 mean that nothing was changed; 3 that the transaction may have taken effect."""

_MAY_HAVE_COMMITTED: Final = "the transaction may have taken effect: read the rows before you repeat it"


@click.command(help=_HELP)
@click.argument("text", metavar="[STATEMENTS]", required=False)
@click.option("--write", is_flag=True, help="Allow changes.")
@click.option(
    "--objects",
    "name",
    metavar="MODULE:NAME",
    default=DEFAULT_DATABASE,
    help="Your Service, if it has a class of its own.",
)
@cluster_options(10.0, "Timeout for each response, and for the wait behind other writers.")
def sql(options: ClusterOptions, text: str | None, write: bool, name: str) -> None:
    script = read_script(text, may_write=write)
    found = machine_in(import_named(name))
    if found is None or not isinstance(database := found.instance, SqlDatabase):
        raise Failed(f"{name} does not accept SQL, because it is no Service with a SqlDatabase")
    with new_client(options, machine=database), closing(database.connect(timeout=options.timeout_s)) as db:
        for setting in script.settings:
            _execute(options, db, setting)
        if write:
            _print_committed(options, script, _transact(options, db, script))
            return
        for number, statement in enumerate(script.statements, 1):
            _execute(options, db, statement, script.place_of(number)).print(as_json=options.as_json)


def _transact(options: ClusterOptions, db: sqlite3.Connection, script: Script) -> list[Result]:
    """It prints nothing, because a slow reader of the output would keep the other writers waiting."""
    _execute(options, db, "BEGIN IMMEDIATE")
    results = [
        _execute(options, db, statement, script.place_of(number))
        for number, statement in enumerate(script.statements, 1)
    ]
    try:
        _execute(options, db, "COMMIT")
    except OutcomeUnknown as error:
        raise Undecided(f"{_MAY_HAVE_COMMITTED} ({error})") from error
    except KeyboardInterrupt:
        ctrl_c.received.add(signal.SIGINT)
        raise Interrupted(signal.SIGINT, _MAY_HAVE_COMMITTED) from None
    return results


def _execute(options: ClusterOptions, db: sqlite3.Connection, statement: str, place: str = "") -> Result:
    """place: for the message. Raises Failed if the statement has had no effect, and OutcomeUnknown."""
    try:
        return Result.of(db.execute(statement))
    except (sqlite3.Error, ConfigurationError) as error:
        if is_of_another_type(error):
            raise Failed(
                "this cluster does not accept SQL, or has another class: if that is a SqlDatabase, give its service "
                f"with --objects ({error.__cause__ or error})"
            ) from error
        if isinstance(cause := error.__cause__, RaftError):
            raise Failed(run(partial(why_failed, options, cause), "at once", use_uvloop=False)) from error
        raise Failed(f"{place}{error}") from error


def _print_committed(options: ClusterOptions, script: Script, results: Sequence[Result]) -> None:
    try:
        for result in results:
            result.print(as_json=options.as_json)
        sys.stdout.flush()
    except OSError as error:  # The exit code 1 would say that nothing was changed.
        discard(sys.stdout)
        print(f"warning: the output is incomplete: {why(error)}", file=sys.stderr)
    if script.writes_after_with:
        print("committed; rows that change after WITH are not counted", file=sys.stderr)
        return
    changes = sum(result.changes or 0 for result in results)
    print(f"committed; {count(changes, 'row')} changed", file=sys.stderr)
