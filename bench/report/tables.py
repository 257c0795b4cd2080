"""Formats results as Markdown. Each function in BLOCKS gives one part of a page."""

from collections.abc import Callable
from statistics import median
from typing import Final

from bench.harness.loads import read_loads
from bench.harness.rounds import ATTEMPTS_MAX, REPEATS_SHARE_MAX
from bench.report.django_pages import django_pages, django_transactions
from bench.report.log_uses import log_uses
from bench.report.markdown import NOT_MEASURED, paragraph, table, with_trial_warning
from bench.report.orm_jobs import orm_jobs
from bench.report.results import Case, Results
from bench.report.shop import shop, sqlite_shop
from bench.report.steady import steady
from bench.report.summary import BUSY, LIBRARIES, databases, headline, opening
from bench.report.tickets import tickets
from bench.report.web_workers import web_workers

__all__ = ["BLOCKS"]

type Block = Callable[[Results], str]

REQUESTS: Final = "requests per second"
READS: Final = frozenset(map(str, read_loads()))


def _command(results: Results, name: str) -> str:
    """The command of a benchmark, with the arguments that it had in this run."""
    return results[name].command or f"python -m bench.{name}"


def _failure(results: Results, name: str) -> str:
    if not (errors := results[name].errors):
        return ""
    if "timeout" in errors:
        return f"**`bench.{name}` was stopped at its time limit, so figures can be missing.**"
    return f"**`bench.{name}` failed** ({'; '.join(errors)})."


def _after_command(name: str, block: Block) -> Block:
    """Begin a block with the command of the benchmark that measured it, and with its failure."""

    def whole(results: Results) -> str:
        parts = f"    {_command(results, name)}", paragraph(_failure(results, name)), block(results)
        return "\n\n".join(filter(None, parts))

    return whole


def _columns(case: Case, key: str, columns: dict[str, str]) -> str:
    """Return a table with a row for each value of `key`. columns: their titles, by field."""
    rows = [
        [value, *(case.samples(field, **{key: value}) for field in columns)] for value in case.distinct(key)
    ]
    return table([key, *columns.values()], rows)


def _comparison(case: Case, *others: str, title: str = REQUESTS) -> str:
    """Return the rates, with a column for each system. One that is clearly the best of its row is bold."""
    systems = [name for name in ("totora", *others) if case.select(system=name)]
    loads = [
        load for load in case.distinct("load") if any(case.select(system=name, load=load) for name in others)
    ]

    def row(load: str) -> list[object]:
        cells = [case.samples("per_s", system=name, load=load) for name in systems]
        measured = [each for each in cells if each]
        best = max(measured, key=median, default=None)
        rest = [each for each in measured if each is not best]
        is_clear = best and not best.varies and rest and all(map(best.differs_from, rest))
        return [load, *(f"**{each}**" if is_clear and each is best else each or "" for each in cells)]

    return table([title, *systems], map(row, loads)) if loads else NOT_MEASURED


def _disturbances(results: Results) -> str:
    """Return the sentence about the rounds that were repeated, or "" if the run has not measured the steal time."""
    if not results.stolen_share_max:
        return ""
    repeats = [case.samples("repeats") for case in results.cases.values()]
    repeated = sum(count > 0 for counts in repeats for count in counts)
    remaining = sum(len(case.select(is_disturbed=True)) for case in results.cases.values())
    return (
        f" A round in which the host withheld more than {results.stolen_share_max * 100:g} % of the processor time "
        f"is repeated up to {ATTEMPTS_MAX - 1} times, until that has added {REPEATS_SHARE_MAX * 100:g} % to "
        f"the benchmark's time, and the least disturbed attempt counts (rounds repeated: {repeated}; still "
        f"disturbed: {remaining})."
    )


def machine(results: Results) -> str:
    later = "".join(
        f" `bench.{name}` measured commit {case.commit}."
        for name, case in results.cases.items()
        if case.commit
    )
    floor_us = results["compare"].samples("floor_us")
    return with_trial_warning(
        results,
        f"Commit {results.commit} was measured on {results.date}, on {results.hardware}, with "
        f"{', '.join(results.software)}.{later} A round trip on loopback and one `fdatasync`, the minimum "
        f"for a durable write, {f'took {floor_us} µs' if floor_us else 'were not measured'}."
        f"{_disturbances(results)}",
    )


def _library_tables(case: Case, title: str = REQUESTS) -> list[str]:
    """The rates of all libraries, and totora's latency and processor time."""
    own = case.with_lines(case.select(system="totora"))
    columns = {"p50_ms": "totora: p50, ms", "p99_ms": "p99, ms", "cpu_us": "processor time, µs"}
    if not case.lines:
        return [NOT_MEASURED]
    return [_comparison(case, *LIBRARIES, title=title), _columns(own, "load", columns)]


def libraries(results: Results) -> str:
    case = results["compare"]
    parts = _library_tables(case.with_lines([line for line in case.lines if line.get("load") not in READS]))
    if sent := case.samples("per_s", system="channels", load=BUSY):
        rate = str(sent) if sent.varies else f"is {sent}"
        parts.insert(1, f"With 1,024 in flight, the rate of totora's channels {rate}.")
    return "\n\n".join(parts)


def reads(results: Results) -> str:
    case = results["compare"]
    lines = [line for line in case.lines if line.get("load") in READS]
    return "\n\n".join(_library_tables(case.with_lines(lines)))


def machines(results: Results) -> str:
    return "\n\n".join(_library_tables(results["machines"], "operations per second"))


def restarts(results: Results) -> str:
    return _columns(results["machines"], "log", {"restart_ms": "restart, ms"})


def etcd_api(results: Results) -> str:
    return _comparison(results["etcd_api"], "etcd")


def failover(results: Results) -> str:
    return _columns(
        results["failover"], "system", {"failover_ms": "failover, ms", "restart_ms": "restart, ms"}
    )


MEASURED_BY: Final[dict[Block, str]] = {
    libraries: "compare",
    reads: "compare",
    log_uses: "log_uses",
    machines: "machines",
    steady: "steady",
    failover: "failover",
    sqlite_shop: "sqlite_shop",
    tickets: "tickets",
    django_pages: "django_pages",
    orm_jobs: "orm_jobs",
    shop: "shop",
    web_workers: "web_workers",
    etcd_api: "etcd_api",
}
"""The blocks that begin with a command. The others combine several benchmarks, or follow such a block."""

BLOCKS: Final[dict[str, Block]] = {
    **{
        block.__name__: block
        for block in (headline, databases, opening, machine, restarts, django_transactions)
    },
    **{block.__name__: _after_command(name, block) for block, name in MEASURED_BY.items()},
}
