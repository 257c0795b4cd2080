"""The tables of `bench.shop`, and the sentences that name the calls for which totora is slower."""

from __future__ import annotations

from statistics import median
from typing import Final

from bench.report.markdown import NOT_MEASURED, listed, paragraph, table
from bench.report.results import Case, Results, Samples
from bench.systems.shop.worker import RECORDS, RIVALS

__all__ = ["shop", "usual_size"]

COLUMNS: Final = {
    "per_s": "calls/s",
    "p99_ms": "p99, ms",
    "worker_us": "worker, µs",
    "leader_us": "leader, µs",
    "follower_us": "follower, µs",
}


def usual_size(results: Results) -> Case:
    """The lines without those of the run with more rows."""
    case = results["shop"]
    return case.with_lines(case.select(rows=min(case.distinct("rows"), default=0)))


def _title(system: str) -> str:
    return system if system in RIVALS else f"totora, {system}"


def _ratio(case: Case, call: str, own: str, rival: str) -> Samples:
    ours, theirs = (case.samples("per_s", call=call, system=system) for system in (own, rival))
    return ours.relative_to(theirs)


def _losses(case: Case, own: str) -> str:
    """Name the calls for which this kind of record loses. The kinds differ, so each has its own sentence."""
    calls = case.distinct("call")
    parts = []
    for rival in RIVALS:
        ratios = {call: _ratio(case, call, own, rival) for call in calls}
        if lost := [call for call, ratio in ratios.items() if ratio and median(ratio) < 1]:
            parts.append(f"than {rival} for {'every call' if len(lost) == len(calls) else listed(lost)}")
    return f"With {own}, totora is slower {'; '.join(parts)}. " if parts else ""


def shop(results: Results) -> str:
    """The ratios for each call, and the costs of the mix."""
    case = usual_size(results)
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
            *(case.with_lines([line]).samples(field).median for field in COLUMNS),
            Samples(line.get("peak_mib", ())),
        ]
        for line in results["shop"].select(call="mix")
    ]
    losses = "".join(_losses(case, own) for own in RECORDS)
    return "\n\n".join(
        [
            table(["call", "records", "calls/s", *(f"relative to {rival}" for rival in RIVALS)], ratios),
            paragraph(f"{losses}This run used Python {case.lines[0]['python']}."),
            table(["the mix", "rows", *COLUMNS.values(), "peak memory of a node, MiB"], costs),
        ]
    )
