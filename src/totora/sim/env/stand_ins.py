"""`StandIns`: simulated clocks and seeded random numbers for the commands that only the leader executes."""

from __future__ import annotations

import random
import time
import uuid
from collections.abc import Callable
from functools import partial
from typing import Any, Final

from ...ports import Clock

_WALL_CLOCK_ID: Final = getattr(time, "CLOCK_REALTIME", None)
"""None on Windows, which has no function that takes it."""

_FORMATS: Final = ("localtime", "gmtime", "ctime")
"""Functions of `time` that take the seconds as their optional argument."""


class StandIns:
    """The functions for one incarnation of a node. rng: belongs to its host, so a restart repeats no value."""

    def __init__(self, clock: Clock, rng: random.Random) -> None:
        self._clock, self._rng = clock, rng
        self._shared = random.Random(rng.getrandbits(64))
        """For the functions of `random`. If a command seeds it, the other values must not repeat."""

    def of(self, name: str, real: Callable[..., Any]) -> Callable[..., Any]:
        """The function that is called in place of `real`. name: see `interception.Source`."""
        module, _, function = name.partition(".")
        match module:
            case "time":
                return self._of_time(function, real)
            case "datetime":
                return partial(self._date, function, real)
            case "random":
                return self._of_random(function, real)
            case "os":
                return lambda size, *_, **__: self._rng.randbytes(size)
            case "uuid" if function != "uuid4":
                return partial(self._uuid, int(function[-1]))
            case _:  # It calls `os.urandom`.
                return real

    def _seconds(self) -> float:
        return self._clock.wall_ns() / 1e9

    def _of_time(self, function: str, real: Callable[..., Any]) -> Callable[..., Any]:
        if function in _FORMATS:
            return lambda: real(self._seconds())
        if function in ("asctime", "strftime"):
            return lambda *format: real(*format, time.localtime(self._seconds()))

        def read(*clock_id: int) -> float:
            is_wall = function in ("time", "time_ns") or (clock_id and clock_id[0] == _WALL_CLOCK_ID)
            now_ns = self._clock.wall_ns() if is_wall else self._clock.now_ns()
            return now_ns if function.endswith("_ns") else now_ns / 1e9

        return read

    def _date(self, function: str, real: Any, *args: Any, **kwargs: Any) -> Any:
        kind = real.__self__  # It may be a subclass.
        convert = kind.utcfromtimestamp if function.endswith("utcnow") else kind.fromtimestamp
        return convert(self._seconds(), *args, **kwargs)

    def _of_random(self, function: str, real: Callable[..., Any]) -> Callable[..., Any]:
        if function == "Random":  # A generator gets no seed.
            return lambda: real(self._rng.getrandbits(128))
        if function == "seed":
            return lambda a=None, version=2: self._shared.seed(
                self._rng.random() if a is None else a, version
            )
        method: Callable[..., Any] = getattr(self._shared, function)
        return method

    def _uuid(self, version: int, *_: object, **__: object) -> uuid.UUID:
        """Those of the versions 6 and 7 sort by their time, and a version 7 has it in milliseconds."""
        bits = (self._clock.wall_ns() // 1_000_000) << 80 | self._rng.getrandbits(80)
        return uuid.UUID(int=bits & ~(0xF << 76 | 0b11 << 62) | version << 76 | 0b10 << 62)
