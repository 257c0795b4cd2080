"""`Draws`: the clock and the random numbers of SQL, as functions of a time and a seed that the log has."""

from __future__ import annotations

import os
import time
from collections.abc import Iterable, Iterator, Set
from datetime import UTC, datetime, timedelta
from hashlib import shake_128
from itertools import pairwise
from typing import Any, Final

from ...raft.wire.recorded import Stamp
from ..checked import ROW_BYTES_MAX
from ..functions import NOW, TIME_POSITIONS, Functions, word_of
from ..sql_text import tokens_of, unquoted

SEED_BYTES: Final = 16

_EPOCH: Final = datetime(1970, 1, 1, tzinfo=UTC)
_CURRENT: Final = {"current_date": slice(10), "current_time": slice(11, 19), "current_timestamp": slice(19)}
_ON_EACH_HOST: Final = (
    "each host runs `tables`, and the migrations of `totora restore`, by itself, so they cannot use the clock or "
    "random numbers: move this statement to a later migration"
)


def _now_ms() -> int:
    return time.time_ns() // 1_000_000


def new_stamp() -> Stamp:
    return Stamp(_now_ms(), os.urandom(SEED_BYTES))


class Draws(Functions):
    """now_ms, seed: of the current statement. If they are 0 or empty, they are drawn when it needs them.

    may_draw: False: nothing would tell the other nodes these values.
    is_checked: False: a leader has accepted the statement, so nothing is refused.
    """

    now_ms = 0
    seed = b""
    may_draw = False
    is_checked = True
    _timeless: Set[str] = frozenset()
    _count = 0

    def begin(self, now_ms: int = 0, seed: bytes = b"", timeless: Set[str] = frozenset()) -> None:
        """Call this before each statement. timeless: see `timeless_functions`."""
        self.now_ms = now_ms
        self.seed = seed
        self.may_draw = True
        self._timeless = timeless
        self.rewind()

    def rewind(self) -> None:
        self._count = 0

    def adapted(self, value: object) -> object:
        """The value that SQLite gets for a parameter. Adapters are code of the user, so only the leader may run them."""
        return self._original.execute("SELECT ?", (value,)).fetchone()[0]

    def _call(self, name: str, *arguments: object) -> Any:
        if name == "random" and not arguments:
            return int.from_bytes(self._random_bytes(8), signed=True)
        if name == "randomblob":
            (size,) = self._original.execute("SELECT CAST(? AS INTEGER)", arguments).fetchone()
            return self._random_bytes(min(max(size or 0, 1), ROW_BYTES_MAX + 1))
        if name in _CURRENT:
            return self._now()[_CURRENT[name]]
        if name in TIME_POSITIONS:
            arguments = tuple(self._with_time(name, arguments))
        return super()._call(name, *arguments) if self.is_checked else self._call_original(name, arguments)

    def _with_time(self, name: str, arguments: tuple[object, ...]) -> Iterator[object]:
        at = TIME_POSITIONS[name]
        for position, argument in enumerate((*arguments, "now") if len(arguments) == at else arguments):
            is_time = position == at or name == "timediff"
            if not is_time or word_of(argument) not in NOW:
                yield argument
                continue
            if name in self._timeless:
                self._refuse(
                    f"an index, a check or a generated column uses {name}(), so it cannot read the clock: "
                    "pass CURRENT_TIMESTAMP to it in place of 'now'"
                )
            yield self._now()
            if word_of(argument) != "now" and name != "timediff":  # 'subsec' is a modifier too.
                yield argument

    def _now(self) -> str:
        if not self.may_draw:
            self._refuse(_ON_EACH_HOST)
        self.now_ms = self.now_ms or _now_ms()
        return (
            (_EPOCH + timedelta(milliseconds=self.now_ms))
            .isoformat(" ", "milliseconds")
            .removesuffix("+00:00")
        )

    def _random_bytes(self, size: int) -> bytes:
        if not self.may_draw:
            self._refuse(_ON_EACH_HOST)
        self.seed = self.seed or os.urandom(SEED_BYTES)
        self._count += 1
        return shake_128(self.seed + self._count.to_bytes(8)).digest(size)


def timeless_functions(definitions: Iterable[str]) -> set[str]:
    """The date functions in indexes, checks and generated columns, which must not read the clock.

    A function cannot tell who calls it. With an index on `date(day)`, a row with the text "now" would corrupt that index.
    """
    found: set[str] = set()
    for definition in definitions:
        tokens = [token for token in tokens_of(definition) if token != ";"]
        if "index" not in tokens[:3]:
            tokens = list(_in_checks_and_generated_columns(tokens)) if tokens[1:2] == ["table"] else []
        found.update(unquoted(name) for name, following in pairwise(tokens) if following == "(")
    return found & TIME_POSITIONS.keys()


def _in_checks_and_generated_columns(tokens: list[str]) -> Iterator[str]:
    depth = 0
    for before, token in pairwise(tokens):
        if depth or (token == "(" and before in ("check", "as")):
            depth += (token == "(") - (token == ")")
            yield token
