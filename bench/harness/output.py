"""The output of a benchmark: results on stdout, and failures on stderr."""

import json
import sys
import traceback
from collections.abc import Generator
from contextlib import contextmanager

__all__ = ["emit", "reporting_failure"]


def emit(**fields: object) -> None:
    """Print one measurement as a line of JSON, with four significant digits."""
    short = {name: float(f"{value:.4g}") for name, value in fields.items() if isinstance(value, float)}
    print(json.dumps(fields | short), flush=True)


@contextmanager
def reporting_failure(what: str) -> Generator[None]:
    """Report an exception in place of a measurement, so that the other measurements still run."""
    try:
        yield
    except Exception as error:
        print(f"{what} failed:\n{traceback.format_exc()}", file=sys.stderr)
        emit(error=f"{what}: {type(error).__name__}")
