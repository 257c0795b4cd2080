"""The part of `totora export` that writes the records of objects."""

import asyncio
import sys
from collections.abc import AsyncIterator, Callable, Generator, Sequence
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from typing import IO, Any

import click

from ....classes.objects import Objects
from ....classes.offline.state_at import execute
from ....classes.program.records.lacked import lacked_in_values
from ....classes.program.records.sources import Record, Source, sources_of
from ....classes.store.containers.pages import page_of
from ....offline.points import Point, Wanted
from ....state.machine.steps import finish
from ....types import LogIndex
from ...support.cluster_options import ClusterOptions
from ...support.exits import Failed
from ...support.output_file import output_file
from ...support.points import require_same_versions, source_with
from ...support.progress import Progress
from ...support.running import run
from ...support.text import count, escape, printable_json
from .cluster import connected
from .line_format import Formats
from .line_memory import LINE_MEMORY_MIB, excess_mib
from .omissions import lacked_note, omitted, omitted_state
from .sqlite_file import sqlite_file

type _Page = Sequence[tuple[Source, Record]]


def export_records(
    options: ClusterOptions,
    file: str,
    objects: Sequence[Any],
    labels: Sequence[str],
    source: Path | None,
    at: Wanted | None,
    *,
    sqlite: bool,
    force: bool,
    accept_replay: LogIndex,
) -> None:
    """Write the records of the user's objects to a file. The arguments are the options of `totora export`.

    sqlite: write a SQLite database instead of JSON Lines.
    """
    whole, notes = Objects(objects), list[str]()
    _require_known(labels, list(sources_of(whole.listed.values())))

    async def write(output: IO[bytes], formats: Formats, total: int, pages: AsyncIterator[_Page]) -> int:
        progress, step, done = Progress(), f"exporting {count(total, 'record')}", 0
        progress(step, 0)
        if sqlite:
            writer = sqlite_file(output.name, formats)
        else:
            writer = _lines(output, formats, notes, is_printed=file == "-")
        with writer as write_page:
            async for page in pages:
                write_page(page)
                done += len(page)
                if not output.isatty():
                    progress(step, done / total)
        return done

    async def of_cluster(output: IO[bytes]) -> int:
        async with connected(options, whole) as cluster:
            sources = [each for each in cluster.sources if _is_selected(each, labels, cluster.version)]
            for each in sources:
                cluster.require_readable(each)
            if not labels and (others := omitted(whole, cluster, sources)):
                notes.append(f"not exported: {escape(', '.join(others))}; use totora backup or totora state")
            notes.extend(lacked_note(cluster.lacked, sources, labels))
            async with cluster.export(sources) as (total, pages):
                return await write(output, Formats(sources, cluster.id, cluster.version), total, pages)

    async def of_past(output: IO[bytes], point: Point) -> int:
        version = whole.program.records.program_version or 1
        sources = [each for each in sources_of(whole.listed.values()) if _is_selected(each, labels, version)]
        notes.append(f"this is the state after {point}")
        if not labels and (others := omitted_state(whole, sources)):
            notes.append(f"not exported: {escape(', '.join(others))}; totora restore --at brings that back")
        for note in lacked_note(lacked := whole.program.records.lacked(), sources, labels):
            notes.extend(
                (note, "warning: to bring that data back too, export and import with a release that has it")
            )
        formats = Formats(sources, point.cluster_id, version, point)
        for each in (each for each in sources if each.name in lacked):
            formats[each].lacked_in = lacked_in_values(whole.program.database, each, lacked[each.name])
        return await write(output, formats, sum(each.count() for each in sources), _pages(sources))

    with output_file(file, source, may_replace=force) as output:
        exporting = partial(of_cluster, output)
        if at is not None or source is not None:
            with (
                source_with(options, source, at) as (path, point),
                Progress().on_terminal("executing the entries"),
            ):
                require_same_versions(path, point.entry, accept_replay)
                execute(path, whole, point.entry)
            exporting = partial(of_past, output, point)
        # A signal ends an export to stdout at once, because a write to a pipe may block. An export to a file ends in
        # order, so that the incomplete file is removed.
        done = run(exporting, "at once" if file == "-" else "in order", use_uvloop=False)
    print(*notes, f"exported {count(done, 'record')}", sep="\n", file=sys.stderr)


async def _pages(sources: Sequence[Source]) -> AsyncIterator[_Page]:
    for source in sources:
        records = finish(source.frozen())
        while page := [(source, each) for each in page_of(records, lambda record: len(record[1]))]:
            yield page
            # Reading the records never waits, so yield to the event loop to let a signal cancel this task.
            await asyncio.sleep(0)


def _is_selected(source: Source, labels: Sequence[str], version: int) -> bool:
    return source.owner in labels or source.label in labels if labels else source.is_available(version)


def _require_known(labels: Sequence[str], sources: Sequence[Source]) -> None:
    if not sources:
        raise Failed(
            "the objects have no records: only transactional objects, Dict, Set and Counter have them; "
            "totora restore --at brings back other objects"
        )
    for label in labels:
        if not any(label in (each.owner, each.label) for each in sources):
            known = ", ".join(each.label for each in sources)
            raise click.BadParameter(
                f"{label!r} has no records. These have: {escape(known)}.", param_hint="'--only'"
            )


@contextmanager
def _lines(
    output: IO[bytes], formats: Formats, notes: list[str], *, is_printed: bool
) -> Generator[Callable[[_Page], object]]:
    need_mib = 0

    def write(page: _Page) -> None:
        nonlocal need_mib
        lines = [f"{formats[source].write(record)}\n" for source, record in page]
        if is_printed:
            lines = [printable_json(line) for line in lines]
        if excess_mib(text := "".join(lines), LINE_MEMORY_MIB):
            need_mib = max(need_mib, *(excess_mib(each, LINE_MEMORY_MIB) for each in lines))
        output.write(text.encode())

    yield write
    if need_mib:
        notes.append(f"to import this file, give --line-memory {need_mib}")
