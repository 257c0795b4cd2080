"""Measure how long a browser takes to open the page of a long run, and to use it.

    python -m bench.player [--records 100000]

Needs Chromium. Prints one JSON line. `write_s` is the processor time to make the page, and
`open_cpu_ms` that of the browser's main thread to open it. The other times are wall-clock times in
the browser: `open_ms` until the page is ready, `draw_ms` for one frame, `end_ms` to show the last
event with all logs, `search_ms` for a search in all events. Exits with 1 if opening the page takes
2 seconds of processor time or more.
"""

from __future__ import annotations

import json
import sys
import time
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Final

from bench.harness.options import argument_parser
from support.browser import Page, browser
from totora.player import make_page
from totora.sim.simulation import Plan, Simulation
from totora.trace.records import Record, dump_record

__all__ = ["main"]

RECORDS_PER_S: Final = 90
"""The approximate number of records of five nodes in a simulated second."""

OPEN_LIMIT_CPU_MS: Final = 2_000

TIMED: Final = "(() => { const began = performance.now(); %s; return performance.now() - began; })()"


def trace_of(records: int) -> list[bytes]:
    """Simulate five nodes with random faults until the trace has this many records."""
    lines: list[bytes] = []

    def record(what: Record) -> None:
        lines.append(dump_record(what))

    seed = 0
    while len(lines) < records:
        lines.clear()
        seed += 1
        Simulation(Plan(seed=seed, seconds=records / RECORDS_PER_S, size=5), record=record).run()
    return lines[:records]


def cpu_ms(page: Page) -> float:
    """The processor time that the main thread of the page has used so far."""
    metrics = page.call("Performance.getMetrics")["metrics"]
    return 1e3 * float(next(metric["value"] for metric in metrics if metric["name"] == "TaskDuration"))


def main(arguments: list[str] | None = None) -> int:
    parser = argument_parser(__doc__)
    parser.add_argument("--records", type=int, default=100_000)
    lines = trace_of(parser.parse_args(arguments).records)
    began = time.process_time()
    text = make_page(lines, title="A long run")
    write_s = time.process_time() - began
    with TemporaryDirectory() as folder, browser() as running:
        file = Path(folder, "run.html")
        file.write_text(text, "utf-8")
        page = running.page()
        page.size(1300, 800)
        page.call("Performance.enable", timeDomain="threadTicks")
        before_ms = cpu_ms(page)
        page.open(file.as_uri())
        measured = {
            "open_cpu_ms": cpu_ms(page) - before_ms,
            "open_ms": page.run("performance.getEntriesByType('navigation')[0].domComplete"),
            "draw_ms": page.run(TIMED % "for (let n = 0; n < 20; n++) timeline.draw()") / 20,
            "end_ms": page.run(TIMED % "choose(run.rows.at(-1))"),
            "search_ms": page.run(TIMED % "at('search').value = 'votes'; search(1)"),
        }
    output = {
        "records": len(lines),
        "trace_mb": round(sum(map(len, lines)) / 1e6, 1),
        "page_mb": round(len(text) / 1e6, 1),
        "write_s": round(write_s, 2),
        **{name: round(value, 1) for name, value in measured.items()},
    }
    print(json.dumps(output))
    return int(measured["open_cpu_ms"] >= OPEN_LIMIT_CPU_MS)


if __name__ == "__main__":
    sys.exit(main())
