"""The table of `bench.tickets`."""

from __future__ import annotations

from typing import Final

from bench.report.markdown import NOT_MEASURED, paragraph, table
from bench.report.results import Results

__all__ = ["tickets"]

SYSTEMS: Final = {
    "connection": "SQLAlchemy on totora",
    "methods": "methods with the same SQL",
    "PostgreSQL": "SQLAlchemy on PostgreSQL",
}
CALLS: Final = {"read": "read", "book": "read, update and insert"}


def tickets(results: Results) -> str:
    case = results["tickets"]
    rates = {
        system: [case.samples("per_s", system=system, call=call) for call in CALLS]
        for system in SYSTEMS
        if case.select(system=system)
    }
    if not rates:
        return NOT_MEASURED
    sentences = []
    if "connection" in rates and "PostgreSQL" in rates:
        read, book = (
            ours.relative_to(theirs)
            for ours, theirs in zip(rates["connection"], rates["PostgreSQL"], strict=True)
        )
        sentences.append(
            f"SQLAlchemy on totora has {read} times PostgreSQL's rate for reads, and {book} times for writes."
        )
    short, long = (case.samples("p50_ms", call=f"{count:,} statements") for count in (100, 1_000))
    if short and long:
        sentences.append(
            f"A transaction of 1,000 statements takes {long.median} ms, and one of 100 takes {short.median} ms."
        )
    rows = [[SYSTEMS[system], *each] for system, each in rates.items()]
    return "\n\n".join(
        filter(None, [table(["calls/s", *CALLS.values()], rows), paragraph(" ".join(sentences))])
    )
