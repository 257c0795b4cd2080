"""`totora state`: prints the state of your objects as it was after any entry."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import click
import msgspec

from ...aio.past import execute
from ...machines.encoding.state import state_of
from ...machines.encoding.unset_fields import completed
from ...machines.objects import Objects
from ...machines.replicated import Replicated
from ...machines.tables.table import Table
from ...schema.models import is_model
from ...types import LogIndex
from ..support.options import INDEX, json_option
from ..support.text import escape, to_json
from ..support.user_code import import_objects

source_option = click.option(
    "--data",
    "--data-dir",
    "source",
    type=click.Path(path_type=Path),
    metavar="DIRECTORY|FILE",
    required=True,
    help="Data directory of a stopped node, or a backup. It is not changed.",
)
objects_option = click.option(
    "--objects",
    "name",
    metavar="MODULE:NAME",
    required=True,
    help="Your Service, a list of objects, or a function that returns either.",
)


@click.command()
@source_option
@click.option(
    "--at", "index", type=INDEX, metavar="N", help="Last entry to execute. Default: the last one in the log."
)
@objects_option
@json_option
def state(source: Path, index: LogIndex | None, name: str, as_json: bool) -> None:
    """Execute the log up to an entry on your own objects, and print their state.

    --json: an object with index, and objects, which has the attributes of each object by name.
    """
    whole = Objects(import_objects(name))
    reached = execute(source, whole, index)
    states = {key: _attributes(each) for key, each in whole.in_use().items()}
    if as_json:
        click.echo(to_json({"index": reached, "objects": states}))
        return
    click.echo(f"after entry {reached:,}:")
    for key, attributes in states.items():
        for attribute, value in attributes.items():
            click.echo(f"{escape(key)}.{attribute} = {escape(msgspec.json.encode(value).decode())}")


def _attributes(replica: Replicated) -> dict[str, Any]:
    attributes = state_of(type(replica)).attributes.values()
    return {each.public: _plain(each.shown(getattr(replica, each.name))) for each in attributes}


def _other(value: Any) -> object:
    return dict(value) if is_model(type(value)) else str(value)


def _plain(value: Any) -> Any:
    """The value in the form of JSON. Bytes that are text become text."""
    if isinstance(value, Table):
        value = {_key_text(key): completed(row) for key, row in value.items()}
    return msgspec.to_builtins(
        dict(value) if hasattr(value, "frozen") else value, str_keys=True, enc_hook=_other
    )


def _key_text(key: object) -> str:
    """The key of a table as a key of JSON. A tuple is the text of an array."""
    return msgspec.json.encode(key).decode() if isinstance(key, tuple) else str(key)
