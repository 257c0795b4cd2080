"""The amount of data and work within a test. It is small, unless `LARGE=1` is set, as by `make test-all`.

A size never decides which cases exist or run. Only marks do.
"""

import os

__all__ = ["is_large", "sized"]


def is_large() -> bool:
    """Return whether this run uses large sizes. Raises ValueError for an invalid variable."""
    value = os.environ.get("LARGE") or "0"
    if value not in ("0", "1"):
        raise ValueError(f"LARGE is {value!r}, but may be 0 or 1")
    return value == "1"


def sized[T](*, small: T, large: T) -> T:
    """Return the size for this run, for example in `range(sized(small=20, large=2_000))`."""
    return large if is_large() else small
