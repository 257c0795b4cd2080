"""Django's SQL functions, bounded so that none can stop a node. Django lists them only in a private module."""

from __future__ import annotations

import math
import re
import sqlite3
from collections.abc import Callable
from functools import lru_cache, partial
from typing import Any, Final

import regex
from django.db.backends.sqlite3 import _functions

from ..sqlite.db.python_functions import Declaration
from ..sqlite.running.checked import ROW_BYTES_MAX

MATCH_S_MAX: Final = 1.0
PATTERN_SIZE_MAX: Final = 250_000
"""Of a pattern whose repetitions are written out. `regex` does that with the GIL, and needs 100 bytes for each character."""
PATTERNS_MAX: Final = 8
DATE_CHARACTERS_MAX: Final = 1_000
"""Django splits a date into an object for each word."""
AGGREGATED_VALUES_MAX: Final = 1_000_000
"""Django keeps them in a list."""

_REPETITION: Final = re.compile(r"([)}]?)(?:\{(\d+)|\+)")
_FLAGS: Final = re.compile(r"\(\?(?=[\w-]*[:)])[\w-]*[xfV]")
"""With these, the text does not show the size of a pattern."""


def _require(is_bounded: object, limit: str) -> None:
    if not is_bounded:
        raise sqlite3.NotSupportedError(f"{limit}, because it could otherwise stop a node of totora")


@lru_cache(PATTERNS_MAX)
def _compiled(pattern: str) -> regex.Pattern[str]:
    _require(
        len(pattern) <= PATTERN_SIZE_MAX // 25, "a regular expression must have at most 10,000 characters"
    )
    _require(not _FLAGS.search(pattern), "a regular expression cannot have the flags x, f and V")
    repetitions = [(is_of_group, int(least or 1) + 1) for is_of_group, least in _REPETITION.findall(pattern)]
    of_groups = math.prod(copies for is_of_group, copies in repetitions if is_of_group)
    of_others = max((copies for is_of_group, copies in repetitions if not is_of_group), default=1)
    size = len(pattern) * of_groups * of_others
    _require(size <= PATTERN_SIZE_MAX, "this regular expression must have fewer or smaller repetitions")
    return regex.compile(pattern, regex.VERSION0, cache_pattern=False)


def _regexp(_original: object, pattern: str | None, text: object) -> bool | None:
    """Django uses `re`, which has no time limit, and keeps the GIL."""
    if pattern is None or text is None:
        return None
    try:
        return bool(_compiled(pattern).search(str(text), timeout=MATCH_S_MAX, concurrent=True))
    except (TimeoutError, MemoryError):
        raise sqlite3.NotSupportedError(
            f"a regular expression did not end within {MATCH_S_MAX:g} s for one value: simplify it"
        ) from None


def _require_copies(text: object, count: object) -> None:
    """Python builds the text before SQLite can refuse its size."""
    if isinstance(text, str | bytes) and isinstance(count, int):
        _require(len(text) * count <= ROW_BYTES_MAX, f"a text must have at most {ROW_BYTES_MAX:,} characters")


def _repeat(original: Callable[..., Any], text: object, count: object) -> Any:
    _require_copies(text, count)
    _require_copies(count, text)  # Python multiplies in both orders.
    return original(text, count)


def _pad(original: Callable[..., Any], text: object, length: object, filling: object) -> Any:
    _require_copies(filling, length)
    _require_copies(length, filling)
    return original(text, length, filling)


def _of_dates(original: Callable[..., Any], *arguments: object) -> Any:
    for each in arguments:
        if isinstance(each, str | bytes) and len(each) > DATE_CHARACTERS_MAX:
            _require(False, f"a date or a time must have at most {DATE_CHARACTERS_MAX:,} characters")
    return original(*arguments)


def _of_durations(original: Callable[..., Any], connector: object, left: object, right: object) -> Any:
    calculate = partial(_of_dates, original, connector)
    return _repeat(calculate, left, right) if "*" in str(connector) else calculate(left, right)


def _aggregate(original: Any) -> type:
    class Bounded(original):  # type: ignore[misc]
        def step(self, value: object) -> None:
            if len(self) >= AGGREGATED_VALUES_MAX:
                _require(False, f"StdDev and Variance accept at most {AGGREGATED_VALUES_MAX:,} values")
            if isinstance(
                value, str | bytes
            ):  # Django would fail too, but only after it has kept all of them.
                raise TypeError
            super().step(value)

    return Bounded


def _of_dates_and_times(*names: str) -> dict[str, Callable[..., Any]]:
    return {f"django_{name}": partial(partial, _of_dates) for name in names}


BOUNDS: Final[dict[str, Callable[[Any], Any]]] = {
    # The time and the memory of these are proportional to the size of their arguments.
    **dict.fromkeys(("bitxor", "cot", "rand", "reverse"), lambda original: original),
    **dict.fromkeys(("md5", "sha1", "sha224", "sha256", "sha384", "sha512"), lambda original: original),
    **dict.fromkeys(("stddev_pop", "stddev_samp", "var_pop", "var_samp"), _aggregate),
    **_of_dates_and_times("date_extract", "date_trunc", "datetime_cast_date", "datetime_cast_time"),
    **_of_dates_and_times("datetime_extract", "datetime_trunc", "timestamp_diff"),
    **_of_dates_and_times("time_diff", "time_extract", "time_trunc"),
    **dict.fromkeys(("lpad", "rpad"), partial(partial, _pad)),
    "django_format_dtdelta": partial(partial, _of_durations),
    "regexp": partial(partial, _regexp),
    "repeat": partial(partial, _repeat),
}
"""What makes each function of Django safe. Nodes lack the others, until somebody has checked them."""


class _Listing(sqlite3.Connection):
    """Collects what Django registers. It says that it has the mathematical functions, because those of SQLite must stay."""

    def __init__(self) -> None:
        super().__init__(":memory:")
        self.found: dict[str, Any] = {}
        super().create_function("sqlite_compileoption_used", 1, lambda _: True)

    def create_function(self, name: str, _count: int, function: Any, **_options: Any) -> None:  # type: ignore[override]
        self.found[name.lower()] = function

    create_aggregate = create_function  # type: ignore[assignment]


def functions_of_django() -> dict[str, Any]:
    listing = _Listing()
    try:
        _functions.register(listing)
    finally:
        listing.close()
    return listing.found


DECLARATION: Final = Declaration(
    {name: BOUNDS[name](original) for name, original in functions_of_django().items() if name in BOUNDS},
    if_missing=(
        "the node that has answered runs another service, such as the default one, or an earlier Django: start every "
        "node with `totora run totora.django:service`"
    ),
    if_stored=(
        "Django computes it in Python, so an upgrade of Django or of the time zones could change its results. Remove "
        "this Index, CheckConstraint, UniqueConstraint or GeneratedField from the model and its migrations. Store the "
        "value in an ordinary field instead, or check it with a validator"
    ),
)
