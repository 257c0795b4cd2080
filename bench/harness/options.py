"""Options that several benchmarks have."""

import argparse
from pathlib import Path

__all__ = ["argument_parser", "numbers"]


def argument_parser(doc: str | None, *, folder: bool = False) -> argparse.ArgumentParser:
    """Return a parser with `doc` as its help text. folder: whether it has the option --folder."""
    parser = argparse.ArgumentParser(description=doc, formatter_class=argparse.RawDescriptionHelpFormatter)
    if folder:
        parser.add_argument(
            "--folder", type=Path, help="folder for the data, on the disk to measure; default: under build/"
        )
    return parser


def numbers(text: str) -> list[int]:
    """Parse a list of numbers such as `1,64,1024`. Each must be at least 1."""
    try:
        found = [int(word) for word in text.split(",")]
    except ValueError:
        found = []
    if not found or min(found) < 1:
        raise argparse.ArgumentTypeError(
            f"{text!r} is not a list of numbers of at least 1, such as 1,64,1024"
        )
    return found
