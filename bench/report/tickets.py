"""The tables of `bench.tickets`."""

from typing import Final

from bench.report.markdown import paragraph, table
from bench.report.results import Case, Results

__all__ = ["tickets"]

CALLS: Final = {"read": "read", "book": "read, update and insert", "autocommit": "insert in autocommit mode"}


def _rates(case: Case) -> str:
    rows: list[list[object]] = []
    for call, title in CALLS.items():
        ours, theirs, file, methods = (
            case.samples("per_s", system=name, call=call)
            for name in ("connection", "PostgreSQL", "file", "methods")
        )
        rows.append([title, ours, theirs, ours.relative_to(theirs), file, methods or ""])
    return table(
        ["calls/s", "totora", "PostgreSQL", "ratio", "a plain file", "methods with the same SQL"], rows
    )


def _long_transactions(case: Case) -> str:
    short, long = (case.samples("p50_ms", call=f"{count:,} statements") for count in (100, 1_000))
    text = (
        f"A transaction of 1,000 statements takes {long.median} ms, and one of 100 takes {short.median} ms."
    )
    return paragraph(text) if short and long else ""


def tickets(results: Results) -> str:
    case = results["tickets"]
    return "\n\n".join(filter(None, [_rates(case), _long_transactions(case)]))
