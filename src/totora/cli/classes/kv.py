"""`totora kv`: keys and values in a cluster of `totora serve`."""

import sys
from collections.abc import Awaitable, Callable
from typing import Any

import click

from ...errors import Compacted
from ...objects.batteries import Batteries
from ...objects.collections import Dict
from ..support.cluster_options import ClusterOptions, cluster_options
from ..support.exits import Commands, Failed
from ..support.options import Seconds
from ..support.running import ask
from ..support.text import escape, to_json


def _ask[R](options: ClusterOptions, question: Callable[[Dict[str]], Awaitable[R]]) -> R:
    """Return the result of `question` for the dictionary of the cluster. Raises the same errors as `ask`."""
    batteries = Batteries()
    return ask(options, lambda client: question(batteries.kv), objects=[batteries])


@click.group(cls=Commands)
def kv() -> None:
    """Read and write keys in a cluster of `totora serve`. Keys and values are text. All reads are linearizable."""


@kv.command("get", short_help="Print a value.")
@click.argument("key")
@cluster_options(10.0)
def kv_get(options: ClusterOptions, key: str) -> None:
    """Print the value of KEY unchanged. Fails if KEY does not exist.

    --json: an object with key, value and revision.
    """
    found = _ask(options, lambda kv: kv.versioned(key))
    if found is None:
        raise Failed(f"key {key!r} does not exist")
    if options.as_json:
        print(to_json({"key": key, "value": found.value, "revision": found.revision}))
    else:
        # The value is always written as UTF-8, whatever the locale is, because programs read this output.
        sys.stdout.buffer.write(f"{found.value}\n".encode())


@kv.command("put", short_help="Write a value.")
@click.argument("key")
@click.argument("value")
@click.option(
    "--ttl", type=Seconds(), metavar="SECONDS", help="Delete the key after this time. Default: never."
)
@cluster_options(10.0)
def kv_put(options: ClusterOptions, key: str, value: str, ttl: float | None) -> None:
    """Set KEY to VALUE. If VALUE is `-`, it is read from the standard input.

    --json: an object with key and revision.
    """
    try:
        text = sys.stdin.buffer.read().decode() if value == "-" else value
    except UnicodeDecodeError as error:
        raise Failed(f"the standard input is not UTF-8: byte {error.start + 1:,}") from error
    revision = _ask(options, lambda kv: kv.put(key, text, ttl_s=ttl or 0))
    if options.as_json:
        print(to_json({"key": key, "revision": revision}))


@kv.command("delete", short_help="Delete a key.")
@click.argument("key")
@cluster_options(10.0)
def kv_delete(options: ClusterOptions, key: str) -> None:
    """Delete KEY. Fails if KEY does not exist.

    --json: an object with key and deleted.
    """
    deleted = _ask(options, lambda kv: kv.delete(key))
    if options.as_json:
        print(to_json({"key": key, "deleted": deleted}))
    if not deleted:
        raise Failed(f"key {key!r} does not exist")


@kv.command("cas", short_help="Write a value if the key has an expected one.")
@click.argument("key")
@click.argument("old")
@click.argument("new")
@cluster_options(10.0)
def kv_cas(options: ClusterOptions, key: str, old: str, new: str) -> None:
    """Compare and swap: set KEY to NEW if its value is OLD, in one step. Fails if it is not. With an empty OLD, KEY must not
    exist.

    --json: an object with key and swapped.
    """
    swapped = _ask(options, lambda kv: kv.swap(key, old or None, new))
    if options.as_json:
        print(to_json({"key": key, "swapped": swapped}))
    if not swapped:
        raise Failed(f"key {key!r} has another value" if old else f"key {key!r} exists")


@kv.command("list", short_help="Print keys and values.")
@click.argument("prefix", default="")
@cluster_options(10.0)
def kv_list(options: ClusterOptions, prefix: str) -> None:
    """Print all keys that begin with PREFIX and their values, ordered by key. Control characters are escaped.

    --json: objects with key and value.
    """

    async def listing(kv: Dict[str]) -> None:
        async for key, value in kv.items(prefix):
            row = {"key": key, "value": value}
            print(to_json(row) if options.as_json else f"{escape(key)}  {escape(value)}")

    _ask(options, listing)


@kv.command("watch", short_help="Print changes as they happen.")
@click.argument("prefix", default="")
@click.option(
    "--since", type=click.IntRange(min=0), metavar="REVISION", help="Also print changes after this revision."
)
@cluster_options(timeout_help=None)
def kv_watch(options: ClusterOptions, prefix: str, since: int | None) -> None:
    """Print every change of keys that begin with PREFIX, each once and in order, until Ctrl-C.

    --json: objects with revision, key and value, which is null if the key was deleted.
    """

    async def watching(kv: Dict[str]) -> None:
        try:
            async for change in kv.watch(prefix, revision=since):
                row: dict[str, Any] = {"revision": change.revision, "key": change.key, "value": change.value}
                words = "was deleted" if change.value is None else f" {escape(change.value)}"
                line = f"{change.revision:>8}  {escape(change.key)} {words}"
                print(to_json(row) if options.as_json else line, flush=True)
        except Compacted as error:
            raise Failed(
                f"changes before revision {error.first_index} are no longer available: use totora kv list"
            ) from error

    _ask(options, watching)
