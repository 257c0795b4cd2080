"""`totora export`: writes the records of a running cluster as JSON Lines, or into an SQLite file."""

from __future__ import annotations

import os
import sys
import tempfile
from collections.abc import Callable, Generator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import IO

import click

from ...machines.objects import Objects
from ...machines.program.records.sources import Record, Source, sources_of
from ..records.cluster import connected
from ..records.export_limits import LargeRecords, omitted
from ..records.importing import entry_limit
from ..records.line_format import Formats
from ..records.sqlite_file import require_no_journal, sqlite_file
from ..support.cluster_options import ClusterOptions, cluster_options
from ..support.exits import Failed
from ..support.progress import Progress
from ..support.running import run
from ..support.text import count, escape
from ..support.user_code import import_named, objects_in, objects_option


@click.command()
@click.argument("file", type=click.Path(dir_okay=False, allow_dash=True), default="-")
@objects_option
@click.option(
    "--only",
    "labels",
    metavar="OBJECT[.ATTRIBUTE]",
    multiple=True,
    help="Export only this. May be repeated. Default: all records.",
)
@click.option(
    "--sqlite",
    metavar="FILE",
    type=click.Path(dir_okay=False),
    help="Write an SQLite file instead, with a table for each Table and a column for each field. It cannot be imported.",
)
@click.option("--force", is_flag=True, help="Replace FILE if it exists, once the export is complete.")
@cluster_options(30.0, has_json=False)
def export(
    options: ClusterOptions, file: str, sqlite: str | None, name: str, labels: tuple[str, ...], force: bool
) -> None:
    """Write the records of transactional objects and of Dict, Set and Counter to FILE, one line of JSON for each. Without
    FILE, they are printed. totora import reads them.

    All records are from one state, which includes every write that was acknowledged before. The cluster keeps serving.
    FILE appears when it is complete.
    """
    if sqlite is not None:
        if file != "-" or sqlite in ("-", ""):
            raise click.UsageError("--sqlite takes the name of one file, in place of FILE")
        require_no_journal(file := sqlite)
    program = import_named(name)
    whole, notes = Objects(objects_in(program)), list[str]()
    _require_known(labels, list(sources_of(whole.listed.values())))

    async def exporting(output: IO[bytes]) -> int:
        async with connected(options, whole) as cluster:
            sources = [each for each in cluster.sources if _is_selected(each, labels, cluster.version)]
            for source in sources:
                cluster.require_readable(source)
            formats, progress, done = Formats(sources, cluster.id, cluster.version), Progress(), 0
            large = LargeRecords(formats, cluster.sources, entry_limit(program))
            async with cluster.export(sources) as (total, pages):
                step = f"exporting {count(total, 'record')}"
                progress(step, 0)
                with sqlite_file(output.name, formats) if sqlite else _lines(output, large) as write:
                    async for page in pages:
                        write(page)
                        done += len(page)
                        if not output.isatty():
                            progress(step, done / total)
            if not labels and (others := omitted(whole, cluster, sources)):
                notes.append(f"not exported: {escape(', '.join(others))}; use totora backup or totora state")
            notes.extend(filter(None, [large.warning()]))
            return done

    with _output(file, may_replace=force) as output:
        # A write to a pipe may block, and only a file must be cleaned up.
        done = run(lambda: exporting(output), "at once" if file == "-" else "in order", use_uvloop=False)
    print(*notes, f"exported {count(done, 'record')}", sep="\n", file=sys.stderr)


def _is_selected(source: Source, labels: Sequence[str], version: int) -> bool:
    return source.owner in labels or source.label in labels if labels else source.is_available(version)


def _require_known(labels: Sequence[str], sources: Sequence[Source]) -> None:
    if not sources:
        raise Failed(
            "the objects have no records: only transactional objects, Dict, Set and Counter have them"
        )
    for label in labels:
        if not any(label in (each.owner, each.label) for each in sources):
            known = ", ".join(each.label for each in sources)
            raise click.BadParameter(
                f"{label!r} has no records. These have: {escape(known)}.", param_hint="'--only'"
            )


@contextmanager
def _lines(
    output: IO[bytes], large: LargeRecords
) -> Generator[Callable[[Sequence[tuple[Source, Record]]], object]]:
    yield lambda page: output.write("".join([large.line(source, record) for source, record in page]).encode())


@contextmanager
def _output(file: str, *, may_replace: bool) -> Generator[IO[bytes]]:
    """A file that only its owner can read. It gets its name when the block has succeeded."""
    if file == "-":
        yield sys.stdout.buffer
        return
    path = Path(file).resolve()
    if Path(file).exists() and not path.is_file():
        raise Failed(f"{file} is no regular file: leave FILE out, and redirect the output")
    if path.exists() and not may_replace:
        raise Failed(f"{file} exists: choose another name, or replace it with --force")
    if not path.parent.is_dir():
        raise Failed(f"the directory of {file} does not exist")
    descriptor, part = tempfile.mkstemp(".part", f"{path.name}.", path.parent)
    try:
        with open(part, "wb", opener=lambda *_: descriptor) as output:
            yield output
            output.flush()
            os.fsync(descriptor)
        Path(part).replace(path)
    finally:
        Path(part).unlink(missing_ok=True)
