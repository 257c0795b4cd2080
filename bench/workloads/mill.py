"""A service with one command that takes as long as its caller says."""

from __future__ import annotations

import time

from totora import Service, Transactional, command

__all__ = ["Mill"]


class Mill(Transactional):
    done: int

    @command
    def work(self, seconds: float) -> None:
        time.sleep(seconds)
        self.done += 1


def __getattr__(name: str) -> Service:
    """Only the nodes create `service`."""
    if name != "service":
        raise AttributeError(name)
    return Service(Mill())
