"""`totora undo`: returns the records that some entries have written to their former state."""

import shlex
import sys
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any, Final

import click

from ...classes.objects import Objects
from ...errors import RaftError, VersionTooNew
from ...offline.points import Wanted
from ...types import LogIndex
from ..support.built_in import service_name
from ..support.cluster_options import ClusterOptions, cluster_options
from ..support.exits import Failed
from ..support.options import INDEX
from ..support.points import backup_option, point_option
from ..support.progress import Progress
from ..support.running import explaining_wait, new_client, run, why_failed
from ..support.text import count, escape
from ..support.user_code import import_named, objects_in, objects_option
from .records.batching import entry_limit
from .records.cluster import connected
from .records.former_values import FormerValues
from .records.history import NEEDS_BACKUP, History, history_of
from .records.later_changes import LaterChanges
from .records.mistake import Mistake
from .records.plan import Plan, new_plan
from .records.undo_report import UndoReport
from .records.undo_writer import KEEPING, STOP_WRITERS, Resolution
from .records.undoing import Undo

_WORDS: Final = "totora.undo.words"

_CONNECTING: Final = ("--objects", "--nodes", "--timeout", "--tls-", "--insecure-plaintext")
"""The prefixes of the options that say how to reach the cluster. A suggested `totora undo` repeats them."""


class _KeepsWords(click.Command):
    """A command that keeps its arguments as they were typed, so that it can suggest a similar command line."""

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        ctx.meta[_WORDS] = list(args)
        return super().parse_args(ctx, args)


def _parse_ranges(
    context: click.Context, option: click.Parameter, texts: Any
) -> list[tuple[LogIndex, LogIndex]]:
    ranges: list[tuple[LogIndex, LogIndex]] = []
    for text in texts:
        ends = [int(INDEX.convert(each, option, context)) for each in text.split("-", 1)]
        if ends[-1] < ends[0]:
            raise click.BadParameter(f"{text} ends before it begins.")
        ranges.append((ends[0], ends[-1]))
    return ranges


@click.command(cls=_KeepsWords)
@click.argument("ranges", metavar="[INDEXES]", nargs=-1, callback=_parse_ranges)
@objects_option
@point_option("--from", "first", meaning="Instead of indexes: the first entry.")
@point_option(
    "--to",
    "last",
    meaning="With --from: the last entry. --write needs it; a plan may reach to the end of the log.",
)
@click.option(
    "--object", "owners", metavar="NAME", multiple=True, help="Only calls of this object. Can be repeated."
)
@click.option(
    "--command",
    "commands",
    metavar="NAME",
    multiple=True,
    help="Only calls of this command. Can be repeated.",
)
@backup_option
@click.option(
    "--conflicts",
    "resolution",
    type=click.Choice(["keep", "keep-written", "overwrite"]),
    help="What happens to the records that other entries have written since. keep-written returns those that were only "
    "possibly written.",
)
@click.option(
    "--seen",
    type=INDEX,
    metavar="N",
    help="The last entry that your plan has read. A record that was assigned or deleted after it is not overwritten.",
)
@click.option("--write", is_flag=True, help="Make the changes. Without it, only the plan is shown.")
@cluster_options(30.0)
def undo(
    options: ClusterOptions,
    ranges: list[tuple[LogIndex, LogIndex]],
    name: str | None,
    first: Wanted | None,
    last: Wanted | None,
    owners: Sequence[str],
    commands: Sequence[str],
    backup: Path | None,
    resolution: Resolution | None,
    seen: LogIndex | None,
    write: bool,
) -> None:
    """Undo the entries with these INDEXES, such as 1204 1300-1310, while the cluster serves. Each record that they have
    written returns to its state before the first of them, and those that they have added are deleted.

    A record that another entry has assigned or deleted since is a conflict. So is a mutable row that a command has fetched,
    because it has possibly set a field to the same value. Then nothing is written without --conflicts. With keep
    and keep-written, a conflict that comes after the plan is kept and named too. For overwrite, stop the writers first.

    Up to 1,000 records that fit into an entry are one transaction, which is divided if such conflicts make it fail three
    times. After an interruption, run the same command again. This process holds the whole state, as with totora state.

    --json: objects whose kind is calls, record, lasting, warning, and finally summary. A record has action, object, attribute,
    key or member, before and after, with a new expiry ttl_s, and with a conflict later or duplicate. An item of later with
    number and last stands for several calls that have fetched the whole table. A record whose conflict came after the plan
    comes again, with late and without values.
    """
    if bool(ranges) == (first is not None) or (ranges and last is not None):
        raise click.UsageError("give either the indexes of the entries, or --from and possibly --to")
    is_open = first is not None and last is None
    if write and is_open:
        raise click.UsageError(
            "--write needs --to, or it would also undo what came after your plan: "
            "run it without --write, which prints the command"
        )
    words: list[str] = click.get_current_context().meta[_WORDS]
    connecting = _connecting_options(words)
    found = import_named(service_name(name, options))
    whole = Objects(objects_in(found))
    started: list[Undo] = []

    async def reading(plan: Plan) -> LaterChanges:
        try:
            async with new_client(options) as client, history_of(options, client, backup) as history:
                mistake = Mistake(ranges or [(await _index_of(history, first), None)], last, owners, commands)
                return await _read_history(whole, plan, history, mistake)
        except RaftError as error:
            raise Failed(await why_failed(options, error)) from error

    async def undoing(plan: Plan, later: LaterChanges, former: FormerValues) -> None:
        async with connected(options, whole) as cluster:
            # The range to undo ends where the first reading of the log ended, so newer entries are not undone.
            end = later.index
            # Read the entries that were committed during the replay, which may have taken long.
            await later.follow(History(cluster.log))
            _require_complete(later)
            work = Undo(cluster, plan, later, former, resolution, entry_limit(found), seen)
            started.append(work)
            report = UndoReport(work, later, as_json=options.as_json)
            report.entries()
            async for step in work.steps():
                report.step(step)
            report.warnings(cluster, plan.touches)
            sys.stdout.flush()
            transactions = sum(1 for _ in work.transactions())
            refusal = _why_refused(work, resolution)
            will_write = write and refusal is None
            await work.require_room(is_dry_run=not will_write)
            if will_write:
                await _write(work, report, take_back)
                transactions = len(work.writer.entries)
            report.summary(transactions, take_back(), is_written=will_write)
            work.writer.require_nothing_overwritten()
            command = _command_to_write(words, end if is_open else None, later.index)
            if refusal is not None:
                print(f"to write this plan, add your choice to: {command}", file=sys.stderr)
                raise Failed(refusal)
            if work.planned and not write:
                print(f"nothing was written; to write this plan: {command}", file=sys.stderr)

    def take_back() -> str:
        # The suggested command repeats --conflicts only if that keeps records. A choice to overwrite applies only to
        # the conflicts that the user has seen.
        choice = [f"--conflicts={resolution}"] if resolution in KEEPING else []
        return shlex.join(
            ["totora", "undo", *map(str, started[0].writer.entries), *connecting, *choice, "--write"]
        )

    def account() -> str:
        if not started or not (started[0].writer.written or started[0].writer.is_writing):
            return "nothing was written"
        work = started[0]
        number = f"{'at least ' if work.writer.is_writing else ''}{work.writer.written:,} of {count(work.planned, 'record')}"
        return f"{number} were written, and the same command plans the rest"

    try:
        with new_plan(whole.program.records.sources()) as plan:
            with explaining_wait(options):
                later = run(lambda: reading(plan), "in order", account, use_uvloop=False)
            former = FormerValues(plan)
            former.find(whole, options, backup)
            run(lambda: undoing(plan, later, former), "in order", account, use_uvloop=False)
    except Failed as error:
        raise Failed(f"{error}; {account()}") from error


async def _index_of(history: History, first: Wanted | None) -> LogIndex:
    assert first is not None, "there are no ranges"
    return first if isinstance(first, int) else await history.first_since(first)


async def _read_history(whole: Objects, plan: Plan, history: History, mistake: Mistake) -> LaterChanges:
    """Read the log from the first entry to undo, and collect what those entries and all later ones have changed.

    Raises Failed unless the log has the entries to undo, and all changes since.
    """
    end = await history.end()
    for index in *(last for _, last in mistake.ranges), mistake.until:
        if isinstance(index, int) and index > end:
            raise Failed(f"there is no entry {index:,}: the log ends with {end:,}")
    later = LaterChanges(whole, plan.touches, min(mistake.first - 1, end), mistake)
    await later.follow(history)
    _require_complete(later)
    if not later.undone:
        raise Failed("no call matches: totora log shows the calls with their indexes")
    if names := mistake.unused_names():
        raise Failed(f"no call matches {escape(repr(names[0]))}: totora log shows the calls with their names")
    if ranges := mistake.unused_ranges():
        first, last = ranges[0]
        entries = f"entry {first:,} is" if first == last else f"the entries {first:,} to {last:,} are"
        raise Failed(f"{entries} no matching call: totora log shows the calls with their indexes")
    return later


def _require_complete(later: LaterChanges) -> None:
    if later.gap is not None:
        remedy = NEEDS_BACKUP if later.is_incomplete else "use totora export --at and totora import"
        raise Failed(f"{later.gap}: {remedy}, or go back with totora restore --at")


def _command_to_write(words: Sequence[str], end: LogIndex | None, seen: LogIndex) -> str:
    """Return the command line that writes the plan which the user has just seen.

    end: the index for --to, if the user has given --from without it.
    seen: the last entry that the plan has read.
    """
    kept = [each for each in words if each != "--write" and not each.startswith("--seen=")]
    added = [] if end is None else [f"--to={end}"]
    return shlex.join(["totora", "undo", *kept, *added, f"--seen={seen}", "--write"])


def _connecting_options(words: Sequence[str]) -> list[str]:
    """Return the options among the current command's arguments that say how to reach the cluster, with their values."""
    options = (each for each in click.get_current_context().command.params if isinstance(each, click.Option))
    with_value = {name for each in options if not each.is_flag for name in each.opts}
    found: list[str] = []
    rest = iter(words)
    for word in rest:
        option = [word, next(rest)] if word in with_value else [word]
        if word.startswith(_CONNECTING):
            found += option
    return found


def _why_refused(work: Undo, resolution: Resolution | None) -> str | None:
    if work.unseen:
        return (
            f"this would overwrite {count(work.unseen, 'conflict')} that your plan did not have: "
            f"{STOP_WRITERS}, and read the new plan"
        )
    if work.duplicates and resolution not in KEEPING:
        return (
            f"a unique index refuses {count(work.duplicates, 'record')}: free those values first, or leave all conflicts "
            "as they are with --conflicts keep"
        )
    if work.conflicts and resolution is None:
        return (
            f"other entries have written or possibly written {count(work.conflicts, 'record')} since: give those entries too, "
            "even if they are undone already, or choose --conflicts keep, keep-written or overwrite"
        )
    return None


async def _write(work: Undo, report: UndoReport, take_back: Callable[[], str]) -> None:
    progress = Progress()
    step = f"writing {count(work.planned, 'record')}"
    progress(step, 0)
    work.writer.on_warning = report.warning
    try:
        await work.write(lambda done: progress(step, done), report.step)
    except BaseException as error:
        # The entries written so far are printed now, because a repeated `totora undo` would name only its own.
        if work.writer.entries:
            print(f"to take back the transactions that were confirmed: {take_back()}", file=sys.stderr)
        if isinstance(error, VersionTooNew):
            raise Failed(error.why) from error
        raise
    report.late_warnings()
