"""Closes the responses that `urllib` raises as errors."""

from collections.abc import Generator
from contextlib import contextmanager
from urllib.error import HTTPError

__all__ = ["closing_http_errors"]


@contextmanager
def closing_http_errors() -> Generator[None]:
    """Close an `HTTPError`, and raise it again. An error that stays open causes a warning."""
    try:
        yield
    except HTTPError as error:
        error.close()
        raise
