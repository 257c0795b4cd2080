"""The text that the demo replicates: the lines of a file, or of this project."""

from itertools import chain, islice, repeat
from pathlib import Path

import msgspec

from ..support.exits import Failed
from ..support.lines import all_lines

_PROJECT = ("*.md", "docs/**/*.md", "src/**/*.py", "tests/**/*.py", "bench/*.py")


class Text(msgspec.Struct, frozen=True):
    """Lines of text. origin: a description of their source."""

    lines: list[str]
    origin: str


def load(file: Path | None, entries: int) -> Text:
    """Return the lines of `file`. Without a file, return the lines of this project, repeated to `entries` lines.

    Raises Failed if the file is empty or has an invalid line, and OSError if it cannot be read.
    """
    if file is not None:
        try:
            lines = all_lines(file.read_bytes())
        except Failed as error:
            raise Failed(f"{file}: {error}") from error
        if not lines:
            raise Failed(f"{file}: it holds no line")
        return Text(lines, str(file))
    package = Path(__file__).resolve().parents[2]
    project = package.parent.parent
    if (project / "pyproject.toml").is_file() and (project / "docs").is_dir():
        paths = sorted({path for pattern in _PROJECT for path in project.glob(pattern)})
        origin = "this project's text"
    else:
        paths = sorted(package.rglob("*.py"))
        origin = "totora's sources"
    lines = [line for path in paths for line in all_lines(path.read_bytes())]
    repeated = list(islice(chain.from_iterable(repeat(lines)), entries))
    return Text(repeated, f"{origin} ({len(paths)} files)")
