"""Runs the simulations of `totora simulate`: a campaign of many seeds in several processes, or the replay of one run."""

import asyncio
import contextlib
import sys
from collections.abc import Sequence
from concurrent.futures import CancelledError
from pathlib import Path
from typing import Final, NamedTuple

import msgspec

from ...player import Failure, make_page
from ...sim.campaign import Campaign
from ...sim.faults import KINDS, Fault
from ...sim.ledger import Ledger, Played, source_hash
from ...sim.recording import Recording, contents
from ...sim.shrink import Case, dump_case, load_case, shrink
from ...sim.simulation import Plan, Report, Simulation, simulate
from ...sim.workers import WorkerDied, Workers
from ...sim.world import World
from ...trace.history.operations import dump_history
from ...trace.records import Record, dump_record
from ..support.destinations import destination
from ..support.exits import Failed
from ..support.running import run
from ..support.text import count, escape, to_json
from .view import FRAME_S, CampaignView, listed_faults, replayed

SHRUNK_MAX: Final = 3
"""The maximum number of violated properties for which a failing run is shrunk."""

ENDLESS: Final = sys.maxsize


def print_faults(*, as_json: bool) -> None:
    """Print all kinds of faults with a description."""
    if as_json:
        for name, kind in KINDS.items():
            print(to_json({"kind": name, "lasts_ms": kind.lasts_ms, "about": kind.about}))
    else:
        print("\n".join(listed_faults()))


def unknown_kinds(kinds: Sequence[str]) -> list[str]:
    """Return the names that are not kinds of faults."""
    return [kind for kind in kinds if kind not in KINDS]


def run_campaign(
    plans: Sequence[Plan],
    seeds: range,
    *,
    jobs: int,
    hours: float | None,
    minutes: float | None,
    ledger: Path | None,
    shrinks: bool,
    folder: Path,
    as_json: bool,
) -> None:
    """Simulate each plan with each seed in worker processes, and print the results.

    Raises Failed if a run violated a property or could not be played, Interrupted after a signal, and OSError if a file
    cannot be read or written.

    folder: where the files of shrunk runs are written.
    """
    with contextlib.ExitStack() as stack:
        try:
            open_ledger = None if ledger is None else stack.enter_context(Ledger(ledger))
            workers = Workers(jobs)
            campaign = Campaign(
                plans,
                seeds,
                executor=workers,
                ledger=open_ledger,
                hours=hours,
                minutes=minutes,
                in_flight=2 * jobs,
            )
        except ValueError as error:
            raise Failed(str(error)) from error
        play = _Play(campaign, workers, seeds, hours, folder if shrinks else None, as_json)
        play.has_ledger = open_ledger is not None
        run(play.run, "uninterrupted", play.account)
        play.judge()


class _Play:
    """Runs a campaign in a thread, and shows its progress from the event loop."""

    has_ledger = False

    def __init__(
        self,
        campaign: Campaign,
        workers: Workers,
        seeds: range,
        hours: float | None,
        folder: Path | None,
        as_json: bool,
    ) -> None:
        self._campaign = campaign
        self._workers = workers
        self._folder = folder
        runs = None if seeds.stop == ENDLESS else len(seeds) * len(campaign.plans)
        self._view = CampaignView(campaign.summary, runs=runs, hours=hours, as_json=as_json)
        self._stopped = False
        self._to_shrink: dict[str, Plan] = {}

    async def run(self) -> None:
        work = asyncio.get_running_loop().run_in_executor(None, self._work)
        try:
            while not work.done():
                self._view.progress.frame()
                await asyncio.wait([work], timeout=FRAME_S)
        finally:
            self._stopped = True
            self._campaign.stop()
            self._workers.kill()
            await asyncio.wait([work])
            failure = work.exception()
            self._view.end()
        if failure is not None:
            raise failure

    def _work(self) -> None:
        for result in self._campaign.run():
            self._view.happened(result)
            outcome = result.outcome
            if isinstance(outcome, Played) and outcome.broken is not None:
                self._to_shrink.setdefault(outcome.broken, result.plan)
        if self._folder is not None:
            for plan in list(self._to_shrink.values())[:SHRUNK_MAX]:
                if not self._stopped:
                    self._shrink(plan, self._folder)

    def _shrink(self, plan: Plan, folder: Path) -> None:
        def run_in_worker(plan: Plan, faults: tuple[Fault, ...]) -> Report:
            return self._workers.submit(simulate, plan, faults).result()

        file = folder / f"seed-{plan.seed}-{plan.workload}.json"
        try:
            for suffix in (".json", ".jsonl", ".html"):
                destination(file.with_suffix(suffix), "update")
            case = shrink(
                plan, play=run_in_worker, progress=lambda runs, case: self._view.shrinking(plan, runs, case)
            )
        except (WorkerDied, CancelledError, RuntimeError, ValueError, Failed) as error:
            if not self._stopped:
                self._view.not_shrunk(plan, str(error))
            return
        file.write_bytes(dump_case(case))
        try:
            page = self._workers.submit(write_page, case, file.with_suffix(".jsonl")).result()
        except WorkerDied, CancelledError, RuntimeError, ValueError, OSError:
            # The HTML page is optional, because the file that was saved above suffices to repeat the run.
            page = None
        self._view.shrunk(plan, case, file, page)

    def account(self) -> str:
        """Return what the campaign had done when it was interrupted."""
        kept = ", the ledger has them" if self.has_ledger else ""
        return f"{count(self._campaign.summary.played, 'run')} played{kept}"

    def judge(self) -> None:
        """Raise Failed if a run violated a property or could not be played."""
        summary = self._campaign.summary
        if summary.ok:
            return
        parts = []
        if summary.violations:
            properties = {outcome.broken for _, outcome in summary.violations}
            parts.append(
                f"{count(len(summary.violations), 'run')} broke {count(len(properties), 'property', 'properties')}"
            )
        if summary.failed:
            parts.append(f"{count(len(summary.failed), 'run')} could not be played")
        raise Failed(", ".join(parts))


# -- one run


def write_page(case: Case, trace: Path) -> Path:
    """Play a run, and write its trace and the page that shows it. Returns the path of the page. Raises TooLong, OSError."""
    recording = Recording()
    simulation = Simulation(case.plan, faults=case.faults, record=recording)
    report = simulation.run()
    return recording.write(trace, trace.stem, simulation.world, failures=_failures(report))


def _failures(report: Report) -> list[Failure]:
    return [] if report.violation is None else [Failure(report.violation.splitlines()[0])]


def read_case(file: Path) -> Case:
    """Read a saved simulation run. Raises Failed if the file is invalid, and OSError if it cannot be read."""
    try:
        return load_case(file.read_bytes())
    except ValueError as error:
        raise Failed(f"{file}: {error}") from error


class ReplayFiles(NamedTuple):
    """The output files of `totora simulate --replay`. Each is None if it is not wanted.

    page: the HTML page that shows the trace. It is written only if the run violates a property.
    """

    trace: Path | None
    page: Path | None
    history: Path | None


def replay_files(trace: str | None, history: str | None, case: str | None) -> ReplayFiles:
    """Check the output paths that the user has given for a replay, and return them.

    Raises Failed or OSError if one cannot be used.

    case: the file that defines the run, which no output may overwrite.
    """
    trace_file = page = history_file = None
    if trace is not None:
        trace_file = destination(trace, "stream", others=[case])
        # Only a trace in a regular file gets an HTML page, because the page is made by reading the trace back.
        if trace_file.is_file() or not trace_file.exists():
            page = Path(trace).with_suffix(".html")
    if history is not None:
        history_file = destination(history, "stream", others=[case, trace])
    return ReplayFiles(trace_file, page, history_file)


def _write_page_of(files: ReplayFiles, report: Report, world: World) -> Path | None:
    if files.trace is None or files.page is None or report.violation is None:
        return None
    try:
        page = destination(files.page, "update", others=[files.trace, files.history])
    except Failed as error:
        # The user has not asked for the HTML page, so an unusable path must not prevent the report of the run.
        print(f"note: the run gets no page: {escape(str(error))}", file=sys.stderr)
        return None
    lines = files.trace.read_bytes().splitlines()
    text = make_page(lines, title=files.page.stem, failures=_failures(report), labels=contents(world))
    page.write_bytes(text.encode())
    return files.page


def replay(plan: Plan, case: Case | None, files: ReplayFiles, *, as_json: bool) -> None:
    """Play one run in this process, and write its trace and history. Raises Failed if it violated a property, OSError.

    case: the content of the file that the plan was read from, or None if there is no such file.
    """
    with contextlib.ExitStack() as stack:
        out = None if files.trace is None else stack.enter_context(files.trace.open("wb"))

        def record(what: Record) -> None:
            if out is not None:
                out.write(dump_record(what) + b"\n")

        simulation = Simulation(
            plan, faults=None if case is None else case.faults, record=record if out is not None else None
        )

        async def playing() -> Report:
            return await asyncio.to_thread(simulation.run)

        report = run(playing, "at once")
    if files.history is not None:
        with files.history.open("wb") as file:
            file.writelines(line + b"\n" for line in dump_history(simulation.history))
    page = _write_page_of(files, report, simulation.world)
    if case is not None and case.source != source_hash():
        print("note: another version of the source found this run", file=sys.stderr)
    if as_json:
        payload = {"event": "replayed", **msgspec.to_builtins(report), "broken": report.broken}
        print(to_json(payload | ({} if page is None else {"page": str(page)})))
    else:
        print("\n".join(replayed(report)))
        if page is not None:
            print(f"  page of the run: {escape(str(page))}")
    if report.violation is not None:
        raise Failed(f"seed {plan.seed} breaks {report.broken}")
