"""`totora call`: runs a command or a query of your state machine or your objects."""

import sys
from collections.abc import Callable
from difflib import get_close_matches
from functools import partial
from inspect import Parameter, Signature
from typing import Any, Final

import click

from ...errors import CommandFailed, QueryFailed, RaftError, ResultLost, describe_error
from ...facade.client import Client
from ...facade.plugin import together
from ...facade.service.machine import ServiceMachine
from ...schema.json_values import JsonForm
from ...state.methods.messages import hints_of
from ...state.methods.method import Method, methods_of
from ..support.built_in import service_name
from ..support.callee import Callee, arguments_of
from ..support.cluster_options import ClusterOptions, cluster_options
from ..support.exits import Failed, Unusable
from ..support.running import calling, new_client, run
from ..support.text import to_json
from ..support.user_code import import_named, machine_in, objects_in, objects_option
lazy from ..classes.records.methods import callees

_HELP: Final = """Run a command or a query, and print its result as JSON.

\b
totora call --objects bank:service Ledger.transfer ann bob cents=500
totora call --objects bank:service Ledger.open '{"owner": "ann"}'
totora call --objects stock:service apply '{"type": "Add", "sku": "pear"}'

A state machine needs no OBJECT. It has its marked methods, or apply and query.
Each argument is JSON as in totora export, by position or as NAME=JSON. Plain text needs no quotes.
If the method raises an error, the exit code is 1."""


# Unknown options are passed on as arguments, because click would take a negative number for an option.
@click.command(help=_HELP, context_settings={"ignore_unknown_options": True})
@click.argument("method", metavar="OBJECT.METHOD")
@click.argument("words", nargs=-1, metavar="[ARGS]...")
@objects_option
@click.option("--key", metavar="TEXT", help="Idempotency key: a repeated command takes effect once.")
@cluster_options(10.0, has_json=False)
def call(
    options: ClusterOptions, method: str, words: tuple[str, ...], name: str | None, key: str | None
) -> None:
    """Run a command or a query, and print its result."""
    found = import_named(service_name(name, options, accepts_machine=True))
    if (machine := machine_in(found)) is None:
        objects = objects_in(found)
        whole = together(objects, None)
        client = new_client(options, objects=whole)
        known = callees(objects, whole)
    elif machine.signature.has_methods:
        client = new_client(options, machine=machine.instance)
        known = {
            each.name: partial(_callee_of, machine.instance, each)
            for each in methods_of(type(machine.instance))
        }
        method = method.removeprefix(f"{machine.name}.")
    elif key is not None:
        raise Unusable(
            f"the option --key is only for SQLite methods and replicated objects, and {machine.name} is a state machine"
        )
    else:
        client = new_client(options, machine=machine.given, entry_type=machine.entry_type)
        known = _callees_of(machine, client)
        method = method.removeprefix(f"{machine.name}.")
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

    async def asking() -> Any:
        async with calling(options, client):
            try:
                return await send(*arguments.args, **arguments.kwargs)
            except ResultLost as error:
                reason = error.error if isinstance(error, CommandFailed) else error
                raise Failed(f"{method} has taken effect, so do not repeat it: {reason}") from error
            except (CommandFailed, QueryFailed) as error:
                raise Failed(f"{method} raised {describe_error(error.error)}") from error
            except RaftError:
                raise
            except Exception as error:  # The method of the user may raise anything.
                raise Failed(f"{method} raised {type(error).__name__}: {error}") from error

    result = run(asking, "at once", use_uvloop=False)
    sys.stdout.buffer.write(f"{to_json(_form_of(callee.returns).shown(result))}\n".encode())


def _callee_of(machine: object, method: Method[..., Any]) -> Callee:
    hints = hints_of(type(machine), method)
    returns = hints.pop("return", Any)
    send = getattr(machine, method.name)
    return Callee(send, send.__signature__, hints, returns)


def _callees_of(machine: ServiceMachine, client: Client[Any]) -> dict[str, Callable[[], Callee]]:
    def callee(send: object, parameter: str, hint: Any, returns: Any) -> Callee:
        signature = Signature([Parameter(parameter, Parameter.POSITIONAL_OR_KEYWORD)])
        return Callee(send, signature, {parameter: hint}, returns)

    # The result types of `apply` and `query` do not depend on the call.
    types = machine.signature
    return {
        "apply": lambda: callee(
            client.apply, "command", machine.entry_type or types.command, types.result_of(None)
        ),
        "query": lambda: callee(client.query, "query", types.query, types.answer_of(None)),
    }


def _form_of(returns: Any) -> JsonForm:
    try:
        return JsonForm(returns)
    except TypeError, NameError:  # The annotation of a result need not be one that msgspec supports.
        return JsonForm(Any)
