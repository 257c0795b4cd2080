"""The tables of `bench.shop` and `bench.sqlite_shop`."""

from typing import Final

from bench.report.markdown import table
from bench.report.results import Case, Results

__all__ = ["shop", "sqlite_shop"]

TITLES: Final = {
    "methods": "totora, methods",
    "apply": "totora, `apply`",
    "dataclasses": "totora, transactional classes",
    "Django": "PostgreSQL, Django",
    "psycopg": "PostgreSQL, psycopg",
    "procedures": "PostgreSQL, procedures",
    "dqlite": "dqlite, unconfirmed reads",
    "rqlite": "rqlite, linearizable reads",
    "rqlite-weak": "rqlite, unconfirmed reads",
}


def _rates(case: Case) -> str:
    calls = case.distinct("call")
    rows = [
        [title, *(case.samples("per_s", system=system, call=call) for call in calls)]
        for system, title in TITLES.items()
        if case.select(system=system)
    ]
    return table(["calls/s", *calls], rows)


def shop(results: Results) -> str:
    return _rates(results["shop"])


def sqlite_shop(results: Results) -> str:
    return _rates(results["sqlite_shop"])
