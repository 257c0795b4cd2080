"""The tables of `bench.django_pages`."""

from typing import Final

from bench.report.markdown import NOT_MEASURED, paragraph, table
from bench.report.results import Results, Samples

__all__ = ["django_pages", "django_transactions"]

LOADS: Final = {
    "page": "20 reads",
    "mix": "the same with 10 % writing requests",
    "atomic": "that with `ATOMIC_REQUESTS`",
    "row": "one read",
    "checkout": "a checkout: 26 reads and 4 writes",
    "distant": "20 reads, one worker, distant hosts",
}
TRANSACTIONS: Final = {
    "buy": "small: it reads a row, updates it, and inserts another",
    "basket": "long: it does that ten times, in 30 statements",
}
SYSTEMS: Final = {
    "file": "a plain file",
    "PostgreSQL": "PostgreSQL",
    "leader": "totora",
    "local": "with local reads",
}


def django_pages(results: Results) -> str:
    """If the run had only other benchmarks, the page has just the command."""
    if not (case := results["django_pages"]).lines:
        return "" if results.cases else NOT_MEASURED
    rows: list[list[object]] = []
    for load, title in LOADS.items():
        rates = {name: case.samples("per_s", system=name, load=load) for name in SYSTEMS}
        rows.append([title, *rates.values(), rates["local"].relative_to(rates["PostgreSQL"])])
    used = [
        [
            f"{page}: {title}",
            *(
                Samples(us / 1e3 for us in case.samples(field, system=name, load=load)).median
                for name in SYSTEMS
            ),
        ]
        for load, page in (("page", "20 reads"), ("checkout", "a checkout"))
        for field, title in (("total_us", "workers and servers"), ("leader_us", "the busiest server"))
    ]
    parts = (
        table(["pages/s", *SYSTEMS.values(), "ratio of that to PostgreSQL"], rows),
        paragraph(f"A round trip between the distant hosts took {case.samples('round_trip_ms')} ms."),
        table(["processor time, ms", *SYSTEMS.values()], used),
    )
    return "\n\n".join(parts)


def django_transactions(results: Results) -> str:
    """Return the table of the guide, by which users can tell whether their site fits."""
    case = results["django_pages"]
    rows = [[title, case.samples("per_s", load=load)] for load, title in TRANSACTIONS.items()]
    return table(["transaction", "per second, in the whole cluster"], rows)
