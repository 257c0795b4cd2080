"""Draws the main figures as an SVG image: one group of bars for each, below one another."""

from collections.abc import Iterator
from html import escape
from statistics import median
from typing import Final

from bench.report.markdown import NOT_MEASURED, TRIAL
from bench.report.results import VARIES, Results
from bench.report.summary import Comparison, main_figures

__all__ = ["MARGIN", "ROW", "WIDTH", "chart", "image", "text"]

WIDTH: Final = 380
"""About the width of a phone, so that the text keeps its size there."""
MARGIN: Final = 10
ROW: Final = 19
BARS_LEFT: Final = 112
BARS_WIDTH: Final = 190

# The image has its own background, because a site's theme can differ from that of the system.
STYLE: Final = """<style>
text { font: 13px system-ui, sans-serif; fill: #1f2328 }
.title { font-weight: 600 } .end { text-anchor: end } .note { font-size: 11px; fill: #59636e }
.back { fill: #fff } .own { fill: #4493f8 } .other { fill: #b6bec8 } .range { stroke: #1f2328 }
@media (prefers-color-scheme: dark) {
text { fill: #e6edf3 } .note { fill: #aab3bd }
.back { fill: #1a1c1e } .own { fill: #2f76d9 } .other { fill: #59636e } .range { stroke: #e6edf3 }
}
</style>"""


def text(x: int, top: int, words: str, classes: str = "") -> str:
    return f'<text x="{x}" y="{top + 14}" class="{classes}">{escape(words, quote=False)}</text>'


def _bar(top: int, width: float, classes: str) -> str:
    return f'<rect x="{BARS_LEFT}" y="{top + 3}" width="{width:.1f}" height="13" class="{classes}"/>'


def _group(figure: Comparison, top: int) -> Iterator[str]:
    """Yield the elements of each row. The scale is linear, and begins at zero."""
    systems = {"totora": figure.own, **figure.others}
    scale = BARS_WIDTH / (max(map(max, systems.values())) or 1)
    better = "lower is better" if figure.is_time else "higher is better"
    yield text(MARGIN, top, figure.title, "title") + text(WIDTH - MARGIN, top, better, "note end")
    for name, samples in systems.items():
        top += ROW
        low, high = (BARS_LEFT + scale * value for value in (min(samples), max(samples)))
        bar = _bar(top, scale * median(samples), "own" if name == "totora" else "other")
        yield (
            f"{text(MARGIN, top, name)}{'' if samples.varies else bar}"
            f'<path d="M{low:.1f} {top + 9.5}H{high:.1f}" class="range"/>'
            f"{text(WIDTH - MARGIN, top, VARIES if samples.varies else samples.median, 'end')}"
        )


def chart(results: Results) -> str:
    """Figures that were not measured for totora are left out."""
    elements: list[str] = []
    top = MARGIN
    for figure in main_figures(results):
        if figure.own:
            elements += (rows := list(_group(figure, top)))
            top += len(rows) * ROW + MARGIN
    note = "A bar is the median of the rounds, and a line their range." if elements else NOT_MEASURED
    return image(results, "totora beside other systems", elements, top, note)


def image(results: Results, title: str, elements: list[str], top: int, note: str) -> str:
    """top: where the elements end, and the note begins."""
    height = top + ROW + MARGIN
    size = f'width="{WIDTH}" height="{height}"'
    lines = [
        f'<svg xmlns="http://www.w3.org/2000/svg" {size} viewBox="0 0 {WIDTH} {height}" role="img">',
        f"<title>{title}</title>",
        STYLE,
        f'<rect {size} rx="6" class="back"/>',
        *elements,
        text(MARGIN, top, TRIAL if results.is_trial else note, "note"),
        "</svg>\n",
    ]
    return "\n".join(lines)
