"""`totora log`: prints the entries of the log."""

from __future__ import annotations

import sys
from pathlib import Path
from typing import Any

import click

from ...aio.client import Client
from ...errors import Compacted
from ...types import Entry, LogIndex
from ..support.cluster_options import ClusterOptions, cluster_options
from ..support.exits import Failed
from ..support.options import INDEX
from ..support.running import ask
from ..support.text import begins_later, escape, is_colorful, to_json
from .offline import print_offline


@click.command()
@click.option(
    "--from", "first", type=INDEX, metavar="N", help="First index. Default: the first entry that is kept."
)
@click.option("--to", "last", type=INDEX, metavar="M", help="Last index. Default: the end of the log.")
@click.option(
    "--follow", "-f", is_flag=True, help="Also print new entries as they are committed, until Ctrl-C."
)
@click.option("--offline", is_flag=True, help="Read the directory --data, without a cluster.")
@click.option(
    "--data",
    type=click.Path(path_type=Path),
    metavar="DIRECTORY",
    help="With --offline: data directory of a stopped node.",
)
@cluster_options(5.0, nodes_required=False)
def log(
    options: ClusterOptions,
    first: LogIndex | None,
    last: LogIndex | None,
    follow: bool,
    offline: bool,
    data: Path | None,
) -> None:
    """Print the committed entries: index, term and text, with control characters escaped.

    Indexes may skip, because the cluster adds entries of its own. If a snapshot has replaced the beginning of the log, --from an
    earlier index fails and names the first entry that is kept.

    --follow keeps waiting while the cluster is unavailable, and then continues. It fails if entries are removed from the log
    before it could read them.

    --offline prints everything in the data directory of a stopped node, committed or not, and changes nothing there. Entries that
    are not text are printed as JSON.

    --json: objects with index, term and value.
    """
    if first is not None and last is not None and last < first:
        raise click.UsageError(f"--to {last} is before --from {first}")
    if follow and (last is not None or offline):
        raise click.UsageError("--follow has no end: leave out --to and --offline")
    if offline != (data is not None):
        raise click.UsageError("--data and --offline belong together: stop the node, then read its directory")
    if data is not None:
        print_offline(data, first, last, as_json=options.as_json)
        return
    options.require_nodes()

    async def printing(client: Client[Any]) -> None:
        try:
            start = first or 1
            if follow:
                start = max(start, await client.read_index() + 1)
            async for entry in client.entries(first):
                if last is not None and entry.index > last:
                    break
                show(entry)
                start = max(start, entry.index + 1)
            if follow:
                sys.stdout.flush()
                async for entry in client.watch(start):
                    show(entry)
                    sys.stdout.flush()
        except Compacted as error:
            raise Failed(begins_later(error)) from error
        sys.stdout.flush()

    def show(entry: Entry[str]) -> None:
        if options.as_json:
            write(f"{to_json(entry)}\n")
        else:
            write(f"{prefix.format(entry.index, entry.term)}{escape(entry.value)}\n")

    write = sys.stdout.write
    prefix = "{:>8} {:>5}  "
    if is_colorful(sys.stdout):
        prefix = f"\x1b[2m{prefix}\x1b[0m"
    ask(options, printing, entry_type=str)
