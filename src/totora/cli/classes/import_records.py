"""`totora import`: writes the records of a file to a running cluster."""

import os
import stat
import sys
from collections.abc import AsyncIterator, Iterator
from io import BufferedReader
from pathlib import Path
from typing import Final

import click

from ...classes.objects import Objects
from ...errors import VersionTooNew
from ...offline.points import Wanted
from ...raft.system import streams
from ..support.built_in import service_name
from ..support.cluster_options import ClusterOptions, cluster_options
from ..support.exits import Failed
from ..support.lines import Splitter
from ..support.points import backup_option, point_option
from ..support.progress import Progress
from ..support.running import run
from ..support.text import count, to_json
from ..support.user_code import import_named, objects_in, objects_option
from .records.batching import entry_limit
from .records.cluster import connected
from .records.differences import change_lines, shown_value
from .records.importing import Choices, Import
from .records.line_format import Line
from .records.line_memory import COPIES, LINE_MEMORY_MIB, excess_mib
from .records.plan import Outcome, new_plan

CONFLICTS_SHOWN_MAX: Final = 10
"""The maximum number of conflicts that an import prints. A dry run, and a file of `export --at`, show all."""


@click.command("import")
@click.argument("file", type=click.File("rb"))
@objects_option
@click.option("--dry-run", is_flag=True, help="Check FILE and show the difference, but write nothing.")
@click.option("--only-edited", is_flag=True, help="Leave out the lines that are as they were exported.")
@click.option("--force", is_flag=True, help="Also write records that have changed since their export.")
@point_option(
    "--until", meaning="For a file of export --at: return what the entries up to this one have changed."
)
@backup_option
@click.option(
    "--line-memory",
    type=click.IntRange(1),
    metavar="MIB",
    default=LINE_MEMORY_MIB,
    show_default=True,
    help="Refuse a line that would need more memory.",
)
@cluster_options(30.0)
def import_records(
    options: ClusterOptions,
    file: BufferedReader,
    name: str | None,
    dry_run: bool,
    only_edited: bool,
    force: bool,
    until: Wanted | None,
    backup: Path | None,
    line_memory: int,
) -> None:
    """Write the records in FILE, which has the format of totora export; - is the standard input.

    Nothing is written unless every line has the declared types, no record has changed since its export, and unique indexes
    accept all rows. Then the records are written through the log, in batches that take effect completely or not at all. After
    an interruption, run the same command again.

    A file of totora export --at returns the records that were deleted since. With --until, it returns those that the entries up
    to there have deleted or changed. A record with another later change is listed and left out, and the rest is written.
    To undo a mistake, prefer totora undo.

    An import deletes nothing, and runs no command of yours: it updates no total, and emits no event.

    --json: an object with the number of lines for add, change, unchanged, not_edited and conflict, and with written. In a dry
    run, an object for each difference comes first, with line, action, object, attribute, key, before and after. Lines of the
    past may also count as expired, or with --until as not_concerned.
    """
    found = import_named(service_name(name, options))
    whole = Objects(objects_in(found))
    choices = Choices(force, only_edited, entry_limit(found), until, backup, dry_run)
    started: list[Import] = []

    async def importing() -> None:
        async with connected(options, whole) as cluster:
            with new_plan(cluster.sources) as plan:
                started.append(work := Import(cluster, plan, choices))
                work.on_conflict = lambda text: print(text, file=sys.stderr)
                await _check(work, file, line_memory, dry_run=dry_run, as_json=options.as_json)
                if work.planned and not dry_run and (work.past or not work.counts[Outcome.CONFLICT]):
                    await _write(work)

    def account() -> str:
        return _account(started[0]) if started else "nothing was written"

    try:
        run(importing, "in order", account, use_uvloop=False)
    except Failed as error:
        raise Failed(f"{error}; {account()}") from error
    except MemoryError:
        raise Failed(f"there is not enough memory for a record; {account()}") from None
    _report(started[0], dry_run=dry_run, as_json=options.as_json)


async def _check(
    work: Import, file: BufferedReader, line_memory: int, *, dry_run: bool, as_json: bool
) -> None:
    splitter, show = (
        Splitter((line_memory << 20) // COPIES, ": if it is one record, raise --line-memory"),
        _as_json if as_json else _as_text,
    )
    async for chunk in _chunks(file):
        async for line, outcome, current in work.check(_lines(splitter, chunk, line_memory)):
            if dry_run:
                for text in show(work, line, outcome, current):
                    sys.stdout.buffer.write(f"{text}\n".encode())
            elif outcome is Outcome.CONFLICT and (work.past or work.counts[outcome] <= CONFLICTS_SHOWN_MAX):
                print(_conflict(work, line, current), file=sys.stderr)
    sys.stdout.buffer.flush()
    await work.end_check()
    for note in work.notes():
        print(note, file=sys.stderr)


async def _write(work: Import) -> None:
    progress, step = Progress(), f"writing {count(work.planned, 'record')}"
    progress(step, 0)
    try:
        await work.write(lambda done: progress(step, done))
    except VersionTooNew as error:
        raise Failed(error.why) from error


def _account(work: Import) -> str:
    if not work.written and not work.is_writing:
        return "nothing was written"
    number = f"{'at least ' if work.is_writing else ''}{work.written:,} of {count(work.planned, 'record')}"
    return f"{number} were written, and another import of this file leaves them out"


async def _chunks(file: BufferedReader) -> AsyncIterator[bytes]:
    """Yield the data of a file or a pipe, and an empty chunk at its end."""
    progress, step, status, read_bytes = Progress(), "checking the file", os.fstat(file.fileno()), 0
    progress(step, 0)
    async for chunk in streams.Source(file.fileno(), file.name).chunks():
        yield chunk
        read_bytes += len(chunk)
        if stat.S_ISREG(status.st_mode) and status.st_size:
            progress(step, read_bytes / status.st_size)
    yield b""


def _lines(splitter: Splitter, chunk: bytes, memory_mib: int) -> Iterator[tuple[int, str]]:
    """Yield the lines that are not blank, with their numbers.

    Files that were joined may have a byte-order mark in any line.
    """
    for line in splitter.feed(chunk) if chunk else splitter.end():
        if need_mib := excess_mib(line, memory_mib):
            raise Failed(
                f"line {splitter.number:,} has very many values: if it is one record, give --line-memory {need_mib}"
            )
        if (text := line.removeprefix("\ufeff")).strip():
            yield splitter.number, text


def _conflict(work: Import, line: Line, current: bytes | None) -> str:
    label = work.formats[line.source].label(line.record[0])
    if work.past and (later := work.past.why_conflict(line)):
        return f"line {line.number:,}: {label} {later}"
    if current is None:
        return f"line {line.number:,}: {label} was deleted since its export"
    why = "exists with another value" if line.exported is None else "has changed since its export"
    return f"line {line.number:,}: {label} {why}"


def _as_text(work: Import, line: Line, outcome: Outcome, current: bytes | None) -> Iterator[str]:
    label = work.formats[line.source].label(line.record[0])
    mark = {Outcome.ADD: "+", Outcome.CHANGE: "~", Outcome.CONFLICT: "!"}[outcome]
    if outcome is Outcome.CONFLICT:
        yield f"! {_conflict(work, line, current)}"
    yield from change_lines(f"{mark} {label}", line.source, current, line.record[1])


def _as_json(work: Import, line: Line, outcome: Outcome, current: bytes | None) -> Iterator[str]:
    data = {"line": line.number, "action": outcome.value} | work.formats[line.source].located(line.record[0])
    before = {} if current is None else {"before": shown_value(line.source, current)}
    yield to_json(data | before | {"after": shown_value(line.source, line.record[1])})


def _report(work: Import, *, dry_run: bool, as_json: bool) -> None:
    counts = work.counts
    if as_json:
        shown = (
            each for each in Outcome if counts[each] or each not in (Outcome.EXPIRED, Outcome.NOT_CONCERNED)
        )
        print(to_json({each.value: counts[each] for each in shown} | {"written": work.written}))
    if (conflicts := counts[Outcome.CONFLICT]) and not work.past:
        raise Failed(
            f"{count(conflicts, 'record')} would lose changes that are not in the file; nothing was written: "
            "export again, leave out the lines that you did not edit with --only-edited, or overwrite with --force"
        )
    if not as_json:
        added, changed = counts[Outcome.ADD], counts[Outcome.CHANGE]
        summary = (
            f"would add {added:,} and change {changed:,}"
            if dry_run
            else f"added {added:,}, changed {changed:,}"
        )
        others = Outcome.NOT_EDITED, Outcome.EXPIRED, Outcome.NOT_CONCERNED
        left_out = "".join(
            f", {counts[each]:,} {each.value.replace('_', ' ')}" for each in others if counts[each]
        )
        left_out += f"; {count(conflicts, 'conflict')} left out" if conflicts else ""
        print(f"{summary}; {counts[Outcome.UNCHANGED]:,} unchanged{left_out}")
