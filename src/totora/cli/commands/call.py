"""`totora call`: runs a command or a query of your objects."""

from __future__ import annotations

import sys
from difflib import get_close_matches
from typing import Any, Final

import click

from ...classes.objects import Objects
from ...errors import RaftError
from ...raft.schema.json_values import JsonForm
from ..records.cluster import client_of
from ..records.methods import arguments_of, callees
from ..support.cluster_options import ClusterOptions, cluster_options
from ..support.exits import Failed, Unusable
from ..support.running import run
from ..support.text import to_json
from ..support.user_code import import_objects, objects_option

_HELP: Final = """Run a command or a query, and print its result as JSON.

\b
totora call --objects bank:service Ledger.transfer ann bob cents=500
totora call --objects bank:service Ledger.open '{"owner": "ann"}'

Each argument is JSON as in totora export, by position or as NAME=JSON. Plain text needs no quotes.
If the method raises an error, the exit code is 1."""


@click.command(help=_HELP, context_settings={"ignore_unknown_options": True})  # For negative numbers.
@click.argument("method", metavar="OBJECT.METHOD")
@click.argument("words", nargs=-1, metavar="[ARGS]...")
@objects_option
@click.option("--key", metavar="TEXT", help="Idempotency key: a repeated command takes effect once.")
@cluster_options(10.0, has_json=False)
def call(options: ClusterOptions, method: str, words: tuple[str, ...], name: str, key: str | None) -> None:
    """Run a command or a query, and print its result."""
    objects = import_objects(name)
    whole = Objects(objects)
    known = callees(objects, whole)
    if method not in known:
        close = get_close_matches(method, known, 1, 0.8)
        hint = f"did you mean {close[0]}?" if close else f"there are {', '.join(sorted(known))}"
        raise Unusable(f"{method!r} is no command or query that can be called: {hint}")
    callee = known[method]()
    try:
        arguments = arguments_of(callee, words)
        send = callee.method if key is None else callee.method.using(key=key)
    except (TypeError, ValueError, RaftError) as error:
        raise Unusable(f"{method}({', '.join(callee.signature.parameters)}): {error}") from error

    async def calling() -> Any:
        async with client_of(options, whole):
            try:
                return await send(*arguments.args, **arguments.kwargs)
            except RaftError:
                raise
            except Exception as error:  # The method of the user may raise anything.
                raise Failed(f"{method} raised {type(error).__name__}: {error}") from error

    result = run(calling, "at once", use_uvloop=False)
    sys.stdout.buffer.write(f"{to_json(_form_of(callee.returns).shown(result))}\n".encode())


def _form_of(returns: Any) -> JsonForm:
    try:
        return JsonForm(returns)
    except (TypeError, NameError):  # The annotation of a result need not be one that msgspec supports.
        return JsonForm(Any)
