"""`StandIns`: simulated clocks and seeded random numbers for the commands that only the leader executes."""

import random
import time
import uuid
from collections.abc import Callable
from functools import partial
from typing import Any, Final

from ...ports import Clock

_WALL_CLOCK_ID: Final = getattr(time, "CLOCK_REALTIME", None)
"""The ID of the wall clock for `time.clock_gettime`. It is None on Windows, which lacks that function."""

_FORMATS: Final = ("localtime", "gmtime", "ctime")
"""Functions of `time` that take the seconds as their optional argument."""


class StandIns:
    """Provides reproducible replacements for clock and random functions in the process of one node.

    rng: a generator that belongs to the host, so that a restart repeats no value.
    """

    def __init__(self, clock: Clock, rng: random.Random) -> None:
        self._clock, self._rng = clock, rng
        self._shared = random.Random(rng.getrandbits(64))
        """The generator behind the functions of the module `random`.

        It is separate from `_rng`, so that a command that seeds it does not make UUIDs and other values repeat.
        """

    def of(self, name: str, real: Callable[..., Any]) -> Callable[..., Any]:
        """Return the replacement for the function `real`.

        name: the function's name with its module, such as "time.time" (`interception.Source`).
        """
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
            case _:  # `uuid4` calls `os.urandom`, which has its own replacement.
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
        # Use the class on which the method was called, because it may be a subclass of `date` or `datetime`.
        kind = real.__self__
        convert = kind.utcfromtimestamp if function.endswith("utcnow") else kind.fromtimestamp
        return convert(self._seconds(), *args, **kwargs)

    def _of_random(self, function: str, real: Callable[..., Any]) -> Callable[..., Any]:
        if function == "Random":  # The command creates a generator without a seed, so give it one.
            return lambda: real(self._rng.getrandbits(128))
        if function == "seed":
            return lambda a=None, version=2: self._shared.seed(
                self._rng.random() if a is None else a, version
            )
        method: Callable[..., Any] = getattr(self._shared, function)
        return method

    def _uuid(self, version: int, *_: object, **__: object) -> uuid.UUID:
        """Make a UUID of this version from the simulated time and seeded random bits.

        It begins with the time in milliseconds, as version 7 requires, so versions 6 and 7 sort by time.
        """
        bits = (self._clock.wall_ns() // 1_000_000) << 80 | self._rng.getrandbits(80)
        return uuid.UUID(int=bits & ~(0xF << 76 | 0b11 << 62) | version << 76 | 0b10 << 62)
