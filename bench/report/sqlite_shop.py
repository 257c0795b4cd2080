"""The table of `bench.sqlite_shop`."""

from __future__ import annotations

from typing import Final

from bench.report.markdown import NOT_MEASURED, listed, paragraph, table
from bench.report.results import Case, Results, Samples
from bench.systems.shop.workload import BESIDE_REPORT

__all__ = ["sqlite_shop"]

SYSTEMS: Final = {
    "methods": "methods",
    "threads": "`apply` with `query_threads`",
    "apply": "`apply`",
    "psycopg": "PostgreSQL, psycopg",
    "dqlite": "dqlite",
    "rqlite": "rqlite, linearizable reads",
    "rqlite-weak": "rqlite, default reads",
}
CALLS: Final = {"mix": "mix", "row": "row", "transfer": "transfer", BESIDE_REPORT: "mix beside a report"}


def _rates(case: Case, system: str, call: str, round_trip_ms: int = 0) -> Samples:
    return case.samples("per_s", system=system, call=call, round_trip_ms=round_trip_ms)


def _transfers(case: Case, round_trip_ms: int) -> str:
    methods, apply = (_rates(case, system, "transfer", round_trip_ms) for system in ("methods", "apply"))
    network = f"with a round trip of {round_trip_ms} ms between the nodes" if round_trip_ms else "on loopback"
    return f"{methods.relative_to(apply)} {network}"


def sqlite_shop(results: Results) -> str:
    case = results["sqlite_shop"]
    if not case.distinct("system"):
        return NOT_MEASURED
    systems = {name: title for name, title in SYSTEMS.items() if case.select(system=name)}
    rates = [[title, *(_rates(case, system, call) for call in CALLS)] for system, title in systems.items()]
    transfers = listed([_transfers(case, each) for each in case.distinct("round_trip_ms")])
    return "\n\n".join(
        [
            table(["calls/s", *CALLS.values()], rates),
            paragraph(f"Relative to `apply`, the rate of transfers with methods is {transfers}."),
        ]
    )
