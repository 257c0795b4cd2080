"""The tables of `bench.shop`, and the sentences that name the calls for which totora is slower."""

from __future__ import annotations

from statistics import median
from typing import Final

from bench.report.markdown import NOT_MEASURED, listed, paragraph, table, with_trial_warning
from bench.report.results import Case, Results, Samples
from bench.systems.shop.worker import RECORDS, RIVALS

__all__ = ["shop", "shop_headline"]

COLUMNS: Final = {
    "per_s": "calls/s",
    "p99_ms": "p99, ms",
    "worker_us": "worker, µs",
    "leader_us": "leader, µs",
    "follower_us": "follower, µs",
}


def _usual_size(results: Results) -> Case:
    case = results["shop"]
    return Case(lines=case.select(rows=min(case.distinct("rows"), default=0)))


def _title(system: str) -> str:
    return system if system in RIVALS else f"totora, {system}"


def _ratio(case: Case, call: str, own: str, rival: str) -> Samples:
    """The systems take turns, so each round has its own ratio."""
    rates = (case.samples("per_s", call=call, system=system) for system in (own, rival))
    return Samples(ours / theirs for ours, theirs in zip(*rates, strict=False))


def _losses(case: Case) -> str:
    """A call is named if either kind of record loses."""
    parts = []
    for rival in RIVALS:
        ratios = {call: [_ratio(case, call, own, rival) for own in RECORDS] for call in case.distinct("call")}
        if lost := [call for call, both in ratios.items() if any(each and median(each) < 1 for each in both)]:
            parts.append(f"than {rival} for {'every call' if len(lost) == len(ratios) else listed(lost)}")
    return f"totora is slower {'; '.join(parts)}. " if parts else ""


def _leader(results: Results) -> str:
    lines = results["shop"].select(call="mix", system=RECORDS[0])
    sizes = [
        f"With {line['rows']:,} rows of dataclasses, it needs {Samples(line['leader_us']).median} µs for a call of the mix, "
        f"and {Samples(line['peak_mib']).median} MiB."
        for line in lines
    ]
    return " ".join(sizes)


def shop_headline(results: Results) -> str:
    """The part for the README."""
    case, link = _usual_size(results), "[small shop](docs/performance.md#a-shop)"
    if not case.lines:
        return with_trial_warning(results, f"**Speed.** The {link} was not measured in this run.")
    systems = case.distinct("system")
    rows = [
        [call, *(case.samples("per_s", call=call, system=system).median for system in systems)]
        for call in case.distinct("call")
    ]
    before = (
        f"**Speed.** These are the calls per second of a {link} with {case.lines[0]['workers']} workers. Django's ORM, "
        "psycopg and stored procedures use PostgreSQL with synchronous replication."
    )
    after = (
        f"{_losses(case)}Workers and servers share the cores here. On separate hosts, PostgreSQL can use many cores, "
        f"while one core of the leader is totora's limit. {_leader(results)}"
    )
    return "\n\n".join(
        [with_trial_warning(results, before), table(["call", *map(_title, systems)], rows), paragraph(after)]
    )


def shop(results: Results) -> str:
    """The ratios for each call, and the costs of the mix."""
    case = _usual_size(results)
    if not case.lines:
        return NOT_MEASURED
    ratios = [
        [
            call,
            own,
            case.samples("per_s", call=call, system=own),
            *(_ratio(case, call, own, rival) for rival in RIVALS),
        ]
        for call in case.distinct("call")
        for own in RECORDS
    ]
    costs = [
        [
            _title(line["system"]),
            f"{line['rows']:,}",
            *(Samples(line[field]).median for field in COLUMNS),
            Samples(line.get("peak_mib", ())),
        ]
        for line in results["shop"].select(call="mix")
    ]
    return "\n\n".join(
        [
            table(["call", "records", "calls/s", *(f"relative to {rival}" for rival in RIVALS)], ratios),
            paragraph(f"{_losses(case)}This run used Python {case.lines[0]['python']}."),
            table(["the mix", "rows", *COLUMNS.values(), "peak memory of a node, MiB"], costs),
        ]
    )
