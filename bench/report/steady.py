"""The table of `bench.steady`, and its chart of the latency over time."""

import math
from collections.abc import Iterator
from typing import Any, Final

from bench.report.chart import MARGIN, ROW, WIDTH, image, text
from bench.report.markdown import NOT_MEASURED, table
from bench.report.results import Results, format_number

__all__ = ["steady", "steady_chart"]

COLUMNS: Final = {
    "p50_ms": "p50, ms",
    "p99_ms": "p99, ms",
    "p999_ms": "p99.9, ms",
    "stall_ms": "longest stall, ms",
    "collection_ms": "longest garbage collection, ms",
    "busy_percent": "use of all cores, %",
}
LEFT: Final = 58
RIGHT: Final = WIDTH - MARGIN
HEIGHT: Final = 90


def _lines(results: Results) -> list[dict[str, Any]]:
    return [line for line in results["steady"].lines if "state" in line]


def steady(results: Results) -> str:
    rows = [
        [
            f"{line['state']}, {format_number(line['rate'])} writes/s",
            *(format_number(line[field]) for field in COLUMNS),
            len(line["compactions"]),
            line["elections"],
        ]
        for line in _lines(results)
    ]
    figures = table(["state", *COLUMNS.values(), "compactions", "elections"], rows)
    return f"![The latency of each state over time](steady.svg)\n\n{figures}" if rows else NOT_MEASURED


def _panel(line: dict[str, Any], top: int) -> Iterator[str]:
    """The scale is logarithmic, so that a stall does not hide the usual latency. It begins at 1 ms."""
    count = len(line["window_p99_ms"])
    powers = max(2, math.ceil(math.log10(max(1, *line["window_p99_ms"]))))
    bottom = top + ROW + MARGIN + HEIGHT

    def x_of(window: int) -> float:
        return LEFT + (RIGHT - LEFT) * (window + 0.5) / count

    def y_of(latency_ms: float) -> float:
        return bottom - HEIGHT * math.log10(max(1, latency_ms)) / powers

    yield text(MARGIN, top, f"{line['state']}, {format_number(line['rate'])} writes/s", "title")
    for power in range(powers + 1):
        y = round(y_of(10**power))
        yield f'<path d="M{LEFT} {y}H{RIGHT}" class="grid"/>'
        yield text(
            LEFT - 4, y - 10, f"{10**power:,} ms" if power < 3 else f"{10 ** (power - 3)} s", "note end"
        )
    for window in line["snapshots"]:
        yield f'<path d="M{x_of(window):.1f} {bottom}v-{HEIGHT}" class="grid" stroke-dasharray="3"/>'
    for field, classes in ("window_p50_ms", "median"), ("window_p99_ms", "tail"):
        points = (
            f"{x_of(window):.1f},{y_of(value):.1f}" for window, value in enumerate(line[field]) if value
        )
        yield f'<polyline points="{" ".join(points)}" class="{classes}"/>'
    yield text(LEFT, bottom, "0", "note") + text(RIGHT, bottom, f"{count * line['window_s']:g} s", "note end")


def steady_chart(results: Results) -> str:
    style = (
        "<style>polyline { fill: none; stroke-width: 1.5 } .tail { stroke: #4493f8 } .median { stroke: #8b949e } "
        ".grid { stroke: #8b949e; stroke-width: 0.5 }</style>"
    )
    elements: list[str] = []
    top = MARGIN
    for line in _lines(results):
        elements += _panel(line, top)
        top += 2 * ROW + 2 * MARGIN + HEIGHT
    note = "Blue: p99. Grey: median. Dashed: a snapshot or a checkpoint." if elements else NOT_MEASURED
    return image(results, "The latency of writes over time", [style, *elements], top, note)
