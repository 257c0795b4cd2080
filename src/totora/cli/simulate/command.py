"""`totora simulate`: its options, and the checks of their combinations."""

import os
import sys
from pathlib import Path
from typing import Final, Literal, get_args

import click
from click.core import ParameterSource
from msgspec.structs import replace

from ...sim.faults import FAULTS, KINDS
from ...sim.shrink import Case
from ...sim.simulation import Plan, WorkloadName
from ..support.destinations import destination
from ..support.options import OutputPath, Seeds, json_option
from .runs import print_faults, read_case, replay, replay_files, run_campaign, unknown_kinds

WORKLOADS: Final = get_args(WorkloadName)
OF_A_PLAN: Final = ("seconds", "faults", "workload", "size", "transport", "rate")
OF_A_CAMPAIGN: Final = ("seeds", "hours", "minutes", "jobs", "ledger", "shrink", "cases")
OF_A_REPLAY: Final = ("trace", "history")


@click.command()
@click.option(
    "--seeds",
    type=Seeds(),
    metavar="A:B",
    default="0:1000",
    show_default=True,
    help="Seeds from A to B-1. A: has no end; a number is one seed. With --hours or --minutes, the default is 0:.",
)
@click.option(
    "--seconds",
    type=click.FloatRange(1, 86_400),
    metavar="S",
    default=60.0,
    show_default=True,
    help="Simulated time with faults. Afterwards the faults stop, and the final checks run.",
)
@click.option(
    "--hours",
    type=click.FloatRange(0, min_open=True),
    metavar="H",
    help="Stop after this much simulated time, including that in the ledger.",
)
@click.option(
    "--minutes",
    type=click.FloatRange(0, min_open=True),
    metavar="M",
    help="Stop after this much real time.",
)
@click.option(
    "--jobs",
    type=click.IntRange(1, 1_024),
    metavar="N",
    default=lambda: os.process_cpu_count() or 1,
    show_default="one per processor",
    help="Number of processes.",
)
@click.option(
    "--faults",
    metavar="KINDS",
    default="all",
    show_default=True,
    help="Kinds of faults, separated by commas, or all or none.",
)
@click.option("--list-faults", is_flag=True, help="List the kinds of faults.")
@click.option(
    "--workload",
    type=click.Choice([*WORKLOADS, "all"]),
    metavar="NAME",
    show_default="all; log with --replay",
    help=f"Requests of the clients: {', '.join(WORKLOADS)}. all: each seed with each workload.",
)
@click.option(
    "--size", type=click.IntRange(1, 9), metavar="N", help="Number of nodes. Default: chosen by the seed."
)
@click.option(
    "--transport",
    type=click.Choice(["tcp", "udp"]),
    help="Transport between nodes. Default: chosen by the seed.",
)
@click.option(
    "--rate",
    type=click.FloatRange(0.01, 1_000),
    metavar="R",
    default=5.0,
    show_default=True,
    help="Requests per second.",
)
@click.option(
    "--ledger",
    type=OutputPath(),
    metavar="FILE",
    help="Record finished seeds in FILE, and skip them next time.",
)
@click.option(
    "--shrink/--no-shrink",
    default=True,
    show_default=True,
    help="Minimise failing runs.",
)
@click.option(
    "--cases",
    type=click.Path(path_type=Path, file_okay=False, exists=True),
    metavar="DIRECTORY",
    default=".",
    show_default=True,
    help="Directory for minimised failing runs.",
)
@click.option(
    "--replay",
    "replayed",
    metavar="SEED|FILE",
    help="Repeat one run, given by its seed or the file of a minimised run.",
)
@click.option(
    "--trace",
    type=OutputPath(),
    metavar="FILE",
    help="With --replay: write a trace of all nodes.",
)
@click.option(
    "--history",
    type=OutputPath(),
    metavar="FILE",
    help="With --replay: write the history of the kv clients.",
)
@json_option
@click.pass_context
def simulate(
    context: click.Context,
    /,
    *,
    seeds: range,
    seconds: float,
    hours: float | None,
    minutes: float | None,
    jobs: int,
    faults: str,
    list_faults: bool,
    workload: WorkloadName | Literal["all"] | None,
    size: int | None,
    transport: Literal["tcp", "udp"] | None,
    rate: float,
    ledger: str | None,
    shrink: bool,
    cases: Path,
    replayed: str | None,
    trace: str | None,
    history: str | None,
    as_json: bool,
) -> None:
    """Run clusters of real nodes in simulated time, with clients and faults, one run for each seed.

    Every step is checked against Raft's specification, and every answer against the log. At the end all nodes must answer and
    agree. The same seed always gives the same run. Fails if a check fails, and prints how to repeat that run.

    --json: objects with event: violation, failed, shrunk, not_shrunk; the last one is summary. With --replay: replayed.
    """
    if list_faults:
        print_faults(as_json=as_json)
        return
    kinds = _kinds(faults)
    plan = Plan(seed=0, seconds=seconds, faults=kinds, size=size, transport=transport, rate_per_s=rate)
    if replayed is not None:
        _refuse(context, OF_A_CAMPAIGN, "does not belong to --replay, which repeats one run")
        plan, case = _replayed_run(context, replayed, plan, workload)
        if history is not None and plan.workload != "kv":
            raise click.UsageError("--history needs --workload kv")
        files = replay_files(trace, history, None if case is None else replayed)
        replay(plan, case, files, as_json=as_json)
        return
    _refuse(context, OF_A_REPLAY, "belongs to --replay")
    run_campaign(
        [replace(plan, workload=each) for each in WORKLOADS if workload in (None, "all", each)],
        _seeds(context, seeds, has_end=hours is not None or minutes is not None),
        jobs=jobs,
        hours=hours,
        minutes=minutes,
        ledger=None if ledger is None else destination(ledger, "update"),
        shrinks=shrink,
        folder=cases,
        as_json=as_json,
    )


def _replayed_run(
    context: click.Context, replayed: str, plan: Plan, workload: WorkloadName | Literal["all"] | None
) -> tuple[Plan, Case | None]:
    if replayed.isascii() and replayed.isdecimal() and len(replayed) < 19:
        if workload == "all":
            raise click.UsageError("--replay repeats one run: choose a workload, for example --workload log")
        return replace(plan, seed=int(replayed), workload=workload or "log"), None
    _refuse(context, OF_A_PLAN, "does not belong to --replay FILE, which defines the whole run")
    case = read_case(Path(replayed))
    return case.plan, case


def _seeds(context: click.Context, seeds: range, *, has_end: bool) -> range:
    if seeds.stop == sys.maxsize and not has_end:
        raise click.UsageError("the seeds have no end: give --hours or --minutes")
    return range(sys.maxsize) if has_end and "seeds" not in _given(context) else seeds


def _kinds(faults: str) -> tuple[str, ...]:
    if faults in ("all", "none"):
        return tuple(FAULTS) if faults == "all" else ()
    kinds = tuple(dict.fromkeys(kind.strip() for kind in faults.split(",")))
    unknown = unknown_kinds(kinds)
    if unknown:
        named = ", ".join(map(repr, unknown))
        raise click.BadParameter(
            f"{named} does not exist; the kinds are {', '.join(KINDS)}. --list-faults describes them.",
            param_hint="'--faults'",
        )
    return kinds


def _given(context: click.Context) -> set[str]:
    return {
        name for name in context.params if context.get_parameter_source(name) is ParameterSource.COMMANDLINE
    }


def _refuse(context: click.Context, names: tuple[str, ...], why: str) -> None:
    given = sorted(_given(context) & set(names))
    if given:
        raise click.UsageError(f"--{given[0]} {why}")
