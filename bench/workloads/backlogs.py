"""A transactional class beside many jobs or timers."""

from __future__ import annotations

from base64 import b64encode
from hashlib import shake_128
from typing import Final

from totora import Context, Transactional, command
from totora.machines import Objects
from totora.objects import Queue

BACKLOGS: Final = ("jobs", "timers")
JOB_BYTES: Final = 300


class Shop(Transactional):
    calls: int

    @command
    def touch(self, id: int = 0) -> None:
        self.calls += 1

    @command
    def remind(self) -> None:
        Context(self).after(1_000_000, self.touch, 1_000_000)


class Backlogs:
    def __init__(self) -> None:
        self.shop, self._jobs = Shop(), Queue(bytes, "jobs")
        self.objects = Objects([self.shop, self._jobs])

    async def fill(self, kind: str, count: int) -> None:
        """This bypasses the log, which takes a tenth of the time. So only a single node may have the objects."""
        await self.shop.remind()
        timers = self.objects.timers
        first, due_ns, call = timers.last, timers.dues[timers.last], timers.calls[timers.last]
        for number in range(1, count + 1):
            if kind == "jobs":
                self._jobs.machine.put.direct(b64encode(shake_128(b"%d" % number).digest(JOB_BYTES * 3 // 4)))
            else:
                timers.insert(first + number, due_ns + number, call, 0)
