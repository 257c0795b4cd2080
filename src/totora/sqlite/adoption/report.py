"""`Report`: what the checks of a file have found."""

from collections.abc import Callable
from dataclasses import dataclass, field

type OnProgress = Callable[[str, float], None]
"""A callback that reports progress. It gets the name of a step, and the fraction of it that is done."""


@dataclass(slots=True)
class Report:
    """The result of checking and copying an existing SQLite file.

    rows: the number of copied rows, by table.
    file_version: the version of the tables in the file.
    version: the version of the tables after the migrations.
    checksum: covers the rows and the scripts. It does not depend on the pages of the file, or on what is in its WAL.
    problems: a sentence with a remedy for each reason why no cluster can start from the file.
    warnings: a sentence for each finding that does not prevent the start.
    """

    rows: dict[str, int] = field(default_factory=dict[str, int])
    file_version: int = 1
    version: int = 1
    checksum: str = ""
    problems: list[str] = field(default_factory=list[str])
    warnings: list[str] = field(default_factory=list[str])
