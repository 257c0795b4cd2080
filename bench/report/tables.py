"""Formats results as Markdown. Each function in BLOCKS gives one part of a page."""

from __future__ import annotations

from collections.abc import Callable
from statistics import median
from typing import Final, TypeAlias

from bench.report.markdown import NOT_MEASURED, listed, paragraph, table, with_trial_warning
from bench.report.results import Case, Results, Samples, format_number
from bench.report.shop import shop
from bench.report.sqlite_shop import sqlite_shop
from bench.report.summary import BUSY, LIBRARIES, headline, opening
from bench.report.transactions import COSTS, SCANS
from bench.report.web_workers import web_worker_ratios, web_workers

__all__ = ["BLOCKS"]

Block: TypeAlias = Callable[[Results], str]


def _command(results: Results, name: str) -> str:
    """The command of a benchmark, with the arguments that it had in this run."""
    return results[name].command or f"python -m bench.{name}"


def _failure(results: Results, name: str) -> str:
    if not (errors := results[name].errors):
        return ""
    if "timeout" in errors:
        return f"**`bench.{name}` was stopped at its time limit, so figures can be missing.**"
    return f"**`bench.{name}` missed a limit or failed** ({'; '.join(errors)})."


def _after_command(name: str, block: Block) -> Block:
    """Begin a block with the command of the benchmark that measured it, and with its failure."""

    def whole(results: Results) -> str:
        parts = f"    {_command(results, name)}", paragraph(_failure(results, name)), block(results)
        return "\n\n".join(filter(None, parts))

    return whole


def _columns(case: Case, key: str, columns: dict[str, str], **where: object) -> str:
    """Return a table with a row for each value of `key`. columns: their titles, by field."""
    rows = [
        [value, *(case.samples(field, **where, **{key: value}) for field in columns)]
        for value in case.distinct(key, **where)
    ]
    return table([key, *columns.values()], rows)


def _comparison(case: Case, *others: str) -> str:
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
        is_clear = best and rest and all(map(best.differs_from, rest))
        return [load, *(f"**{each}**" if is_clear and each is best else each or "" for each in cells)]

    return table(["requests per second", *systems], map(row, loads)) if loads else NOT_MEASURED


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
        f"for a durable write, {f'took {floor_us} µs' if floor_us else 'were not measured'}.",
    )


def throughput(results: Results) -> str:
    columns = {
        "per_s": "requests/s",
        "p50_ms": "p50, ms",
        "p99_ms": "p99, ms",
        "cpu_us": "processor time, µs",
        "memory_mib": "memory, MiB",
    }
    return _columns(results["compare"], "load", columns, system="totora")


def variants(results: Results) -> str:
    case = results["compare"]
    titles = {"totora": "three nodes over TCP", "five nodes": "five nodes", "JSON over UDP": "JSON over UDP"}
    if case.select(system="channels"):
        titles["channels"] = "through the channels, from a thread"
    rows = [[title, case.samples("per_s", system=name, load=BUSY)] for name, title in titles.items()]
    return table([BUSY, "requests/s"], rows)


def libraries(results: Results) -> str:
    return _comparison(results["compare"], *LIBRARIES)


def own_clients(results: Results) -> str:
    return _comparison(results["compare"], "etcd")


def etcd_api(results: Results) -> str:
    return _comparison(results["etcd_api"], "etcd")


def etcd_move(results: Results) -> str:
    columns = {
        "import_cpu_s": "import: processor time, s",
        "import_mib": "its memory, MiB",
        "export_cpu_s": "export: processor time, s",
        "export_mib": "more memory, MiB",
        "loaded_s": "export under load, s",
        "elections": "elections",
    }
    return _columns(results["etcd_move"], "store_mb", columns).replace("store_mb", "store, MB")


def failover(results: Results) -> str:
    return _columns(
        results["failover"], "system", {"failover_ms": "failover, ms", "restart_ms": "restart, ms"}
    )


def restart(results: Results) -> str:
    columns = {"process_ms": "process, ms", "node_ms": "node alone, ms", "peak_mib": "memory, MiB"}
    return _columns(results["restart"], "start", columns)


def snapshots(results: Results) -> str:
    case = results["snapshot_cost"]
    titles = {
        "encoding_ms": "one encoding with msgspec, for comparison",
        "longest_ms": "the longest step of the event loop",
        "loop_ms": "all work on the event loop",
        "total_ms": "all threads, with verification, checksums and compression",
    }
    header = [f"a snapshot of {case.samples('records').median} records", "processor time, ms"]
    return table(
        header, [[title, case.samples(field)] for field, title in titles.items() if case.samples("records")]
    )


def sqlite(results: Results) -> str:
    case = results["sqlite"]
    rates = _columns(case, "system", {"per_s": "puts per second", "ratio": "relative to SQLite alone"})
    steps = [
        [
            step,
            *(case.samples(field, step=step) for field in ("seconds", "peak_mib")),
            *(case.samples(field, step=step) or "" for field in ("read_percent", "written_percent")),
            case.samples("elections", step=step),
        ]
        for step in case.distinct("step")
    ]
    state = f"with {case.samples('state_mib').median} MiB of rows"
    header = [state, "time, s", "memory, MiB", "read, % of the rows", "written, %", "elections"]
    return f"{rates}\n\n{table(header, steps)}" if case.lines else NOT_MEASURED


def timers(results: Results) -> str:
    case = results["timers"]

    counts = case.distinct("in_flight")
    writes = table(
        ["µs for a write, if the node also has", *(f"{count:,} in flight" for count in counts)],
        [
            [name, *(case.samples("cpu_us", beside=name, in_flight=count) for count in counts)]
            for name in case.distinct("beside")
        ],
    )
    titles = {
        "timers_s": "all have run after, s",
        "relative_time": "relative to as many commands",
        "longest_write_ms": "longest write, ms",
    }
    rows = [
        [f"{line['due']:,}", line["elections"], *(format_number(line[field]) for field in titles)]
        for line in case.lines
        if "due" in line
    ]
    return f"{writes}\n\n{table(['timers', 'elections', *titles.values()], rows)}" if rows else writes


def transactions(results: Results) -> str:
    case = results["transactions"]
    rows = case.samples("rows")
    header = [
        f"the large table has {rows.median} rows" if rows else "figure",
        "plain",
        "transactional",
        "ratio",
    ]
    return table(header, [figure.cells(case) for figure in COSTS if case.lines])


def scans(results: Results) -> str:
    case = results["transactions"]
    header = ["a scan of all rows, µs for each", "plain", "transactional", "ratio"]
    return table(header, [figure.cells(case) for figure in SCANS if case.lines])


def slow_queries(results: Results) -> str:
    columns = {
        "query_s": "it takes, s",
        "median_ms": "write: p50, ms",
        "p99_ms": "p99, ms",
        "longest_ms": "longest, ms",
        "elections": "elections",
    }
    return _columns(results["slow_queries"], "beside", columns)


def overload(results: Results) -> str:
    columns = {
        "offered": "calls/s",
        "answered": "answered in time",
        "refused": "refused",
        "unknown": "timed out",
        "before_ms": "latency before, ms",
        "after_ms": "2 s after, ms",
    }
    return _columns(results["overload"], "load", columns)


def fairness(results: Results) -> str:
    columns = {
        "answered_percent": "modest client: answered, %",
        "median_ms": "p50, ms",
        "p99_ms": "p99, ms",
        "flood_per_s": "flood: calls/s",
    }
    return _columns(results["fairness"], "clients", columns)


def records(results: Results) -> str:
    titles = {
        "seconds": "time, s",
        "client_us": "client, µs",
        "nodes_us": "three nodes, µs",
        "client_mib": "memory of the client, MiB",
    }
    rows = [
        [
            f"`totora {line['command']}`",
            f"{line['records']:,}",
            *(format_number(line[field]) for field in titles),
            line["elections"],
        ]
        for line in results["records"].lines
        if "command" in line
    ]
    return table(["command", "records", *titles.values(), "elections"], rows)


def others(results: Results) -> str:
    block_s = results["handover"].samples("block_s")
    state_mb = results["join"].samples("state_mb")
    figures = [
        (
            f"a leader that keeps blocking{f' for {block_s.median} s' if block_s else ''} hands over, s",
            "handover",
            "handover_s",
        ),
        (
            f"a new node has fetched {f'{state_mb.median} MB of' if state_mb else 'the'} state, s",
            "join",
            "applied_s",
        ),
        ("memory of a node for an idle client, KiB", "connections", "kib_each"),
        ("processor time of a node for a client that listens, µs per second", "timers", "idle_us"),
        ("simulated seconds per processor second, with faults and checks", "simulation", "times_real"),
        *(
            (f"processor time of `{command}`, ms", "startup", command)
            for command in ("python", "import totora", "from totora import Node", "totora --help")
        ),
    ]
    rows = [
        [title, results[name].samples(field), f"`{_command(results, name)}`"]
        for title, name, field in figures
    ]
    failures = " ".join(filter(None, dict.fromkeys(_failure(results, name) for _, name, _ in figures)))
    return f"{table(['figure', 'result', 'command'], rows)}\n\n{paragraph(failures)}".strip()


def _by_class(names: list[str]) -> list[list[str]]:
    """Group operations such as "Dict.put" and "Dict: snapshot" by their first word."""
    groups: dict[str, list[str]] = {}
    for name in names:
        groups.setdefault(name.replace(":", ".").partition(".")[0], []).append(name)
    return list(groups.values())


def operations(results: Results) -> str:
    case = results["operations"]
    names, sizes = case.distinct("operation"), case.distinct("items")
    if not names:
        return NOT_MEASURED
    small, large, waiters = min(sizes), max(sizes), max(case.samples("waiters"), default=0)

    def cost(name: str, items: int, waiters: float) -> Samples:
        return case.samples("cpu_us", operation=name, items=items, waiters=waiters)

    def row(group: list[str]) -> list[object]:
        slowest = max(group, key=lambda name: median(cost(name, large, 0) or [0]))
        worst = [
            Samples(x for name in group for x in case.samples(field, operation=name, items=large)).maximum
            for field in ("step_ms", "grown_mib")
        ]
        return [f"`{slowest}`", cost(slowest, large, 0), *worst]

    def growth(title: str, before: tuple[int, float], after: tuple[int, float]) -> str:
        pairs = {name: (cost(name, *before), cost(name, *after)) for name in names}
        measured = {name: pair for name, pair in pairs.items() if all(pair)}
        grown = [
            f"`{name}` ({format_number(median(new) / median(old))} times)"
            for name, (old, new) in measured.items()
            if new.differs_from(old) and median(new) > median(old)
        ]
        found = f"clearly grows for {len(grown)} of {len(measured)} operations"
        if not grown:
            found = f"clearly grows for none of {len(measured)} operations"
        return paragraph(f"{title}, the processor time {found}{': ' if grown else ''}{listed(grown)}.")

    header = [f"{large:,} items", "processor time, µs", "longest step, ms", "more memory, MiB"]
    parts = [
        growth(f"From {small:,} to {large:,} items", (small, 0), (large, 0)),
        growth(f"With {waiters:,} waiters", (large, 0), (large, waiters)),
        table(header, map(row, _by_class(names))),
    ]
    return "\n\n".join(parts)


def bulk_operations(results: Results) -> str:
    case = results["operations"]
    large = max(case.distinct("items"), default=0)
    fields = "cpu_s", "step_ms", "grown_mib"
    rows = [
        [f"`{name}`", *(case.samples(field, bulk=name, items=large) for field in fields)]
        for name in case.distinct("bulk")
    ]
    return table([f"{large:,} items", "processor time, s", "longest step, ms", "more memory, MiB"], rows)


MEASURED_BY: Final[dict[Block, str]] = {
    shop: "shop",
    web_workers: "web_workers",
    transactions: "transactions",
    slow_queries: "slow_queries",
    throughput: "compare",
    libraries: "compare",
    own_clients: "compare",
    etcd_api: "etcd_api",
    etcd_move: "etcd_move",
    failover: "failover",
    restart: "restart",
    snapshots: "snapshot_cost",
    sqlite: "sqlite",
    sqlite_shop: "sqlite_shop",
    timers: "timers",
    overload: "overload",
    fairness: "fairness",
    records: "records",
    operations: "operations",
    bulk_operations: "operations",
}
"""The blocks that begin with a command. The others follow such a block, or name several benchmarks."""

BLOCKS: Final[dict[str, Block]] = {
    **{
        block.__name__: block
        for block in (
            headline,
            opening,
            machine,
            variants,
            web_worker_ratios,
            scans,
            others,
        )
    },
    **{block.__name__: _after_command(name, block) for block, name in MEASURED_BY.items()},
}
