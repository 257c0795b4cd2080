"""`totora state`: prints the state of your objects, now or as it was after any entry."""

from collections.abc import Iterator, Sequence
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from typing import Any, get_args

import click

from ...classes.declaring.metadata import is_ready_made
from ...classes.objects import Objects
from ...classes.offline.state_at import execute, execute_for_key
from ...classes.values.attributes import Attribute, state_of
from ...offline.points import Wanted
from ..inspection.names import is_selected, require_known
from ..inspection.values import WantedKey
from ..support.built_in import service_name
from ..support.cluster_copy import copy_of_cluster
from ..support.cluster_options import ClusterOptions, cluster_options
from ..support.exits import Failed
from ..support.points import NO_SOURCE, point_option, source_option, source_with, warn_of_other_versions
from ..support.text import escape, to_json
from ..support.user_code import import_objects, objects_option
from .inspection.attributes import AttributeReader, View


@click.command()
@objects_option
@source_option(required=False)
@point_option("--at", "index", meaning="Show the state after this entry, instead of the last one.")
@click.option("--object", "owners", metavar="NAME", multiple=True, help="Only this object. Can be repeated.")
@click.option(
    "--attribute", "attributes", metavar="NAME", multiple=True, help="Only this attribute. Can be repeated."
)
@click.option(
    "--key",
    metavar="KEY",
    help="Only the item with this key, ID or position, or this member of a set. Write a key that is no text as JSON.",
)
@cluster_options(30.0, nodes_required=False)
def state(
    options: ClusterOptions,
    name: str | None,
    source: Path | None,
    index: Wanted | None,
    owners: Sequence[str],
    attributes: Sequence[str],
    key: str | None,
) -> None:
    """Print the state of your objects, with decoded values, jobs, timers, events and idempotency keys.

    Without --data it reads the running cluster: it takes a temporary backup, so it shows one consistent state with every
    acknowledged command. It fails if nothing has the --key.

    --json: an object with index, decoded and objects. Both have the attributes of each object by name. In objects they are as
    stored, with bytes as base64.
    """
    if source is None and not options.nodes:
        raise click.UsageError(NO_SOURCE)
    whole = Objects(import_objects(service_name(name, source or options)))
    require_known("--object", owners, whole.objects)
    selected = (each for owner, each in whole.objects.items() if is_selected(owner, owners))
    known = {
        each.public: None for replica in selected for each in state_of(type(replica)).attributes.values()
    }
    require_known("--attribute", attributes, known)
    with ExitStack() as stack:
        if index is None:
            path = source or stack.enter_context(copy_of_cluster(options))
        else:
            path, (index, _, _) = stack.enter_context(source_with(options, source, index))
        if key is None:
            reached = execute(path, whole, index)
        else:
            reached = execute_for_key(
                path, whole, index, partial(_key_in, WantedKey(key), owners, attributes)
            )
        if index is not None:
            warn_of_other_versions(path, reached)
    views = _views(whole, owners, attributes, key)
    if key is not None and not views:
        raise Failed(f"nothing has the key {key!r} after entry {reached:,}")
    if options.as_json:
        stored, decoded = (
            {
                owner: {attribute: form(view) for attribute, view in each.items()}
                for owner, each in views.items()
            }
            for form in (View.stored, View.decoded)
        )
        print(to_json({"index": reached, "objects": stored, "decoded": decoded}))
        return
    print(f"after entry {reached:,}:")
    for owner, each in views.items():
        for attribute, view in each.items():
            for line in _lines(escape(f"{owner}.{attribute}"), view):
                print(line)


def _key_in(
    wanted: WantedKey, owners: Sequence[str], attributes: Sequence[str], owner: str, table: Attribute
) -> Any:
    """Convert --key to the key type of a table. Return None if the table is not selected, or cannot have that key."""
    is_shown = is_selected(owner, owners) and (not attributes or table.public in attributes)
    return wanted.of_type(get_args(table.hint)[0]) if is_shown else None


def _views(
    whole: Objects, owners: Sequence[str], attributes: Sequence[str], key: str | None
) -> dict[str, dict[str, View]]:
    """Return the selected attributes by object.

    The user's classes come first, and the timers and idempotency keys last.
    """
    reader = AttributeReader(whole, None if key is None else WantedKey(key))
    objects = whole.objects if owners or attributes else whole.in_use()
    found = {}
    for owner in sorted(
        objects, key=lambda owner: (owner not in whole.listed, is_ready_made(type(objects[owner])))
    ):
        if not is_selected(owner, owners):
            continue
        views = {
            each.public: view
            for each in state_of(type(objects[owner])).attributes.values()
            if (not attributes or each.public in attributes) and (view := reader.view(objects[owner], each))
        }
        if views or (key is None and not attributes):
            found[owner] = views
    return found


def _lines(label: str, view: View) -> Iterator[str]:
    """Format an attribute with one line for each row, so that tools such as grep find a row with its key."""
    if not view.rows:
        yield f"{label} = {to_json(view.decoded())}"
    for key, row in view.decoded_rows():
        yield f"{label}[{to_json(key)}] = {to_json(row)}"
