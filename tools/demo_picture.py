"""Create the picture in the README, which shows the output of `totora demo` in a terminal.

python tools/demo_picture.py          writes docs/demo.svg

It comes from a real run, but leaves out all times and rates. Those of one run would differ from the figures of `make bench` on
the same page.
"""

import io
import re
import subprocess
import sys
import textwrap
from pathlib import Path
from typing import Final

from rich.console import Console
from rich.text import Text

ROOT: Final = Path(__file__).parents[1]

COLUMNS: Final = 76
"""The picture is scaled to the width of the page, so longer lines would make its text smaller."""

EVENT: Final = re.compile(r"^ *[\d.]+ s  (\S.*)", re.MULTILINE)
DURATION: Final = re.compile(r"[:,] [a-z ]*[\d.]+ m?s\b.*")

STYLES: Final = {
    "✓": "bold green",
    "✗ kill -9.*dead": "bold red",
    r"node \d took over": "bold green",
    r"(?s)no\s+acknowledged.*": "bold green",
}

FONT: Final = 'ui-monospace, Menlo, Consolas, "DejaVu Sans Mono", monospace'

FORMAT: Final = """\
<svg viewBox="0 0 {width} {height}" xmlns="http://www.w3.org/2000/svg">
<style>
.{unique_id}-matrix {{ font-family: FONT; font-size: {char_height}px; line-height: {line_height}px; }}
{styles}
</style>
<defs>
<clipPath id="{unique_id}-clip-terminal"><rect width="{terminal_width}" height="{terminal_height}"/></clipPath>
{lines}
</defs>
<rect width="{width}" height="{height}" rx="8" fill="#16181d"/>
<g transform="translate(16, 22)">
{backgrounds}
<g class="{unique_id}-matrix" xml:space="preserve">{matrix}</g>
</g>
</svg>
""".replace("FONT", FONT)


def run_demo(*options: str) -> list[str]:
    """Run the demo, and return the lines of its events without their times."""
    command = [sys.executable, "-m", "totora.cli", "demo", *options]
    ended = subprocess.run(command, cwd=ROOT, capture_output=True, encoding="utf-8", check=True)
    return [DURATION.sub("", event) for event in EVENT.findall(ended.stdout)]


def main() -> None:
    lines = [textwrap.fill(line, COLUMNS, subsequent_indent="  ") for line in run_demo()]
    text = Text("\n".join(["$ totora demo", *lines]))
    for pattern, style in STYLES.items():
        text.highlight_regex(re.compile(pattern, re.MULTILINE), style)
    console = Console(record=True, width=COLUMNS + 1, file=io.StringIO())
    console.print(text)
    (ROOT / "docs/demo.svg").write_text(console.export_svg(title="", code_format=FORMAT, unique_id="demo"))


if __name__ == "__main__":
    main()
