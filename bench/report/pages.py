"""Fills the parts of pages that are between `<!-- bench: NAME -->` and `<!-- end -->`, and draws the charts."""

import re
from pathlib import Path
from typing import Final

from bench.harness.folders import ROOT
from bench.report.chart import chart
from bench.report.results import Results
from bench.report.steady import steady_chart
from bench.report.tables import BLOCKS

__all__ = ["CHART", "MARKED", "generate"]

CHART: Final = ROOT / "docs/performance.svg"
STEADY_CHART: Final = ROOT / "docs/steady.svg"
MARKED: Final = re.compile(r"<!-- bench: (\w+) -->\n.*?<!-- end -->", re.DOTALL)


def generate(results: Results) -> dict[Path, str]:
    """Return the text that the charts and each page with figures have for these results."""

    def block(found: re.Match[str]) -> str:
        return f"<!-- bench: {found[1]} -->\n\n{BLOCKS[found[1]](results)}\n\n<!-- end -->"

    texts = {path: path.read_text() for path in (*ROOT.glob("*.md"), *ROOT.glob("docs/**/*.md"))}
    filled = {path: MARKED.sub(block, text) for path, text in texts.items() if MARKED.search(text)}
    # The page shows this chart only if it has figures.
    steady = {STEADY_CHART: steady_chart(results)} if results["steady"].distinct("state") else {}
    return filled | {CHART: chart(results)} | steady
