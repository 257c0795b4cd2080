"""Formats results as Markdown. Each function in BLOCKS gives one part of a page."""

from __future__ import annotations

import textwrap
from collections.abc import Callable, Iterable, Sequence
from itertools import product
from typing import Final

from bench.harness.loads import Load
from bench.report.results import Case, Results, Samples, format_number
from bench.report.transactions import COSTS, SCANS

__all__ = ["BLOCKS"]

BUSY: Final = str(Load("node", 16, 1024))
CLIENT: Final = str(Load("dict client", 256, 64))
SINGLE: Final = str(Load("node", 16, 1))


def _paragraph(results: Results, text: str) -> str:
    warning = "**These figures are from a trial run with tiny sizes, and mean nothing.** "
    return textwrap.fill(warning + text if results.is_trial else text, 100, break_on_hyphens=False)


def _table(header: Sequence[str], rows: Iterable[Sequence[object]]) -> str:
    first, *rest = (f"| {' | '.join(map(str, row))} |" for row in (header, *rows))
    return "\n".join([first, "|---" * len(header) + "|", *rest]) if rest else "Not measured."


def _columns(case: Case, key: str, columns: dict[str, str], **where: object) -> str:
    """Return a table with a row for each value of `key`. columns: their titles, by field."""
    rows = [
        [value, *(case.samples(field, **where, **{key: value}) for field in columns)]
        for value in case.distinct(key, **where)
    ]
    return _table([key, *columns.values()], rows)


def _comparison(case: Case, *systems: str) -> str:
    def row(load: str, system: str) -> list[object]:
        ratios = (
            case.samples(field, system="totora", load=load).ratio(
                case.samples(field, system=system, load=load)
            )
            for field in ("per_s", "cpu_us")
        )
        return [load, system, case.samples("per_s", system=system, load=load), *ratios]

    rows = [
        row(load, name)
        for load in case.distinct("load")
        for name in systems
        if case.select(system=name, load=load)
    ]
    return _table(
        ["load", "system", "its requests/s", "totora's relative rate", "totora's relative processor time"],
        rows,
    )


def headline(results: Results) -> str:
    if results.is_trial:
        return (
            "**Figures.** This release is not measured yet. `make bench` [measures it](docs/performance.md)."
        )
    rate = results["compare"].samples("per_s", system="totora", load=BUSY).median
    puts = results["compare"].samples("per_s", system="totora", load=CLIENT).median
    latency = results["compare"].samples("p50_ms", system="totora", load=SINGLE).median
    failover = results["failover"].samples("failover_ms", system="totora").median
    return _paragraph(
        results,
        f"**Figures.** Three nodes together on {results.hardware}, every write synced to disk: "
        f"{rate} small log entries per second at the leader (1,024 in flight), {latency} ms for a single "
        f"one, {puts} `Dict.put` per second from a client (64 in flight), and "
        f"{failover} ms until a new leader answers after `kill -9`. If a host loses power, this takes "
        "1 to 2 s. [Performance](docs/performance.md) has all figures, their spread and comparisons.",
    )


def machine(results: Results) -> str:
    failures = "".join(
        f" **`bench.{name}` failed or missed its limit.**"
        for name, case in results.cases.items()
        if case.errors
    )
    later = "".join(
        f" `bench.{name}` measured commit {case.commit}."
        for name, case in results.cases.items()
        if case.commit
    )
    return _paragraph(
        results,
        f"Commit {results.commit} was measured on {results.date}, on {results.hardware}, with "
        f"{', '.join(results.software)}. A round trip on loopback and one `fdatasync`, the minimum for "
        f"a durable write, took {results['compare'].samples('floor_us')} µs.{later}{failures}",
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
    usual = case.samples("per_s", system="totora", load=BUSY)
    rates = {name: case.samples("per_s", system=name, load=BUSY) for name in ("five nodes", "JSON over UDP")}
    rows = [[name, rate, rate.ratio(usual)] for name, rate in rates.items()]
    return _table([BUSY, "requests/s", "relative to three nodes over TCP"], rows)


def web_workers(results: Results) -> str:
    case = results["web_workers"]
    columns = {
        "per_s": "calls/s",
        "p50_ms": "p50, ms",
        "worker_us": "worker, µs",
        "servers_us": "servers, µs",
    }
    rows = [
        [line["call"], line["workers"], line["system"], *(Samples(line[field]) for field in columns)]
        for line in case.select(style="blocking", link="plain")
        if "/" not in line["system"]
    ]
    return _table(["call", "workers", "system", *columns.values()], rows)


def web_worker_ratios(results: Results) -> str:
    case = results["web_workers"]
    many, styles, links = (
        max(case.distinct("workers"), default=1),
        case.distinct("style"),
        case.distinct("link"),
    )
    figures = [
        (f"writes per second, {many} workers", "per_s", "write", many),
        (f"reads per second, {many} workers", "per_s", "read", many),
        ("latency of a write, 1 worker", "p50_ms", "write", 1),
        ("latency of a read, 1 worker", "p50_ms", "read", 1),
        (f"the worker's time for a write, {many} workers", "worker_us", "write", many),
        (f"the servers' time for a write, {many} workers", "servers_us", "write", many),
    ]

    def table(system: str) -> str:
        rows = [
            [
                title,
                *(
                    case.samples(field, system=system, call=call, workers=workers, style=style, link=link)
                    for style, link in product(styles, links)
                ),
            ]
            for title, field, call, workers in figures
        ]
        return _table([system, *map(", ".join, product(styles, links))], rows)

    return "\n\n".join(table(name) for name in case.distinct("system") if "/" in name) or "Not measured."


def libraries(results: Results) -> str:
    return _comparison(results["compare"], "raft-rs", "etcd's raft", "hashicorp/raft", "PySyncObj")


def own_clients(results: Results) -> str:
    return _comparison(results["compare"], "etcd")


def etcd_api(results: Results) -> str:
    case = results["etcd_api"]

    def row(field: str, load: str) -> list[object]:
        own, theirs = (case.samples(field, system=name, load=load) for name in ("totora", "etcd"))
        return [load, own, theirs, own.ratio(theirs)]

    return "\n\n".join(
        _table([title, "totora", "etcd", "ratio"], [row(field, load) for load in case.distinct("load")])
        for field, title in (("per_s", "requests per second"), ("per_cpu_s", "requests per processor second"))
    )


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
    return _table(header, [[title, case.samples(field)] for field, title in titles.items()])


def timers(results: Results) -> str:
    case = results["timers"]

    def row(name: str, in_flight: int) -> list[object]:
        cost, alone = (case.samples("cpu_us", beside=each, in_flight=in_flight) for each in (name, "nothing"))
        return [name, f"{in_flight:,}", cost, "1" if name == "nothing" else cost.ratio(alone)]

    rows = [row(name, count) for count in case.distinct("in_flight") for name in case.distinct("beside")]
    writes = _table(["the node also has", "writes in flight", "processor time, µs", "relative cost"], rows)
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
    return f"{writes}\n\n{_table(['timers', 'elections', *titles.values()], rows)}" if rows else writes


def transactions(results: Results) -> str:
    case = results["transactions"]
    header = [
        f"the large table has {case.samples('rows').median} rows",
        "plain",
        "transactional",
        "ratio",
        "target",
    ]
    return _table(header, [[*figure.cells(case), figure.target(case)] for figure in COSTS if case.lines])


def scans(results: Results) -> str:
    case = results["transactions"]
    header = ["a scan of all rows, µs for each", "plain", "transactional", "ratio"]
    return _table(header, [figure.cells(case) for figure in SCANS if case.lines])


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
    ]
    return _table(["command", "records", *titles.values(), "elections"], rows)


def others(results: Results) -> str:
    block_s = results["handover"].samples("block_s").median
    state_mb = results["join"].samples("state_mb").median
    figures = [
        (f"a leader that keeps blocking for {block_s} s hands over, s", "handover", "handover_s"),
        (f"a new node has fetched a state of {state_mb} MB, s", "join", "applied_s"),
        ("memory of a node for an idle client, KiB", "connections", "kib_each"),
        ("processor time of a node for a client that listens, µs per second", "timers", "idle_us"),
        ("simulated seconds per processor second, with faults and checks", "simulation", "times_real"),
        *(
            (f"processor time of `{command}`, ms", "startup", command)
            for command in ("python", "import totora", "from totora import Node", "totora --help")
        ),
    ]
    rows = [[title, results[name].samples(field), f"`bench.{name}`"] for title, name, field in figures]
    return _table(["figure", "result", "`python -m`"], rows)


def operations(results: Results) -> str:
    case = results["operations"]
    if not (sizes := case.distinct("items")):
        return "Not measured."
    small, large, waiters = min(sizes), max(sizes), max(case.samples("waiters"), default=0)

    def cost(name: str, items: int, waiters: float) -> Samples:
        return case.samples("cpu_us", operation=name, items=items, waiters=waiters)

    def row(name: str) -> list[object]:
        alone = cost(name, large, 0)
        worst = [
            case.samples(field, operation=name, items=large).maximum for field in ("step_ms", "grown_mib")
        ]
        return [
            f"`{name}`",
            alone,
            alone.ratio(cost(name, small, 0)),
            cost(name, large, waiters).ratio(alone),
            *worst,
        ]

    header = [
        f"{large:,} items",
        "processor time, µs",
        f"relative to {small:,} items",
        f"factor with {waiters:,} waiters",
        "longest step, ms",
        "more memory, MiB",
    ]
    return _table(header, map(row, case.distinct("operation")))


def bulk_operations(results: Results) -> str:
    case = results["operations"]
    rows = [
        [
            f"`{name}`",
            f"{items:,}",
            *(case.samples(field, bulk=name, items=items) for field in ("cpu_s", "step_ms", "grown_mib")),
        ]
        for name in case.distinct("bulk")
        for items in case.distinct("items", bulk=name)
    ]
    return _table(["operation", "items", "processor time, s", "longest step, ms", "more memory, MiB"], rows)


def states(results: Results) -> str:
    case = results["operations"]
    large = max(case.distinct("items"), default=0)

    def row(name: str) -> list[object]:
        memory = case.samples("state_mib", object=name, items=large)
        steps = [line for line in case.select(object=name, items=large) if "step_ms" in line]
        worst = max(steps, key=lambda line: line["step_ms"])
        return [
            f"`{name}`",
            memory,
            format_number(worst["step_ms"]),
            f"`{worst.get('bulk') or worst['operation']}`",
        ]

    names = [name for name in case.distinct("object") if case.samples("step_ms", object=name, items=large)]
    return _table(
        [f"{large:,} items", "memory, MiB", "longest step of the event loop, ms", "in"], map(row, names)
    )


BLOCKS: Final[dict[str, Callable[[Results], str]]] = {
    block.__name__: block
    for block in (
        headline,
        machine,
        throughput,
        variants,
        web_workers,
        web_worker_ratios,
        libraries,
        own_clients,
        etcd_api,
        etcd_move,
        failover,
        restart,
        snapshots,
        timers,
        records,
        transactions,
        scans,
        others,
        operations,
        bulk_operations,
        states,
    )
}
