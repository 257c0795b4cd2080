"""What this process has inherited from its caller. Commands get this, and not what totora or a service has changed since."""

import os
import signal
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass
from functools import cache
from typing import Final
lazy import resource

from .supervisor import original_environment, signals_named

PREFIX: Final = b"TOTORA_"

RESET: Final = signals_named("SIGPIPE", "SIGXFSZ", "SIGCHLD")
"""The signals for which the user's command always gets the default action.

Python ignores the first two from its start, and keeps no record of their former action. A program that ignores SIGCHLD
cannot wait for its children.
"""

DESCRIPTORS_MAX: Final = 1_024
"""How many descriptors are tried on a system that does not list them."""


@dataclass(frozen=True, slots=True)
class Inherited:
    """The state of this process at its start.

    directory: the working directory, or None if it was deleted.
    limits: the soft and the hard limit of each resource.
    """

    environ: Mapping[bytes, bytes]
    descriptors: tuple[int, ...]
    directory: str | None
    umask: int
    limits: Mapping[int, tuple[int, int]]
    ignored: tuple[int, ...]
    blocked: tuple[int, ...]

    def environment(self, variables: Mapping[str, str]) -> dict[str, str]:
        """Return the environment for the user's command: the inherited variables, totora's current ones, and
        `variables`.
        """
        now = os.environb
        environ = {
            name: value for name, value in self.environ.items() if not name.startswith(PREFIX) or name in now
        }
        environ.update((name, value) for name, value in now.items() if name.startswith(PREFIX))
        return {os.fsdecode(name): os.fsdecode(value) for name, value in environ.items()} | dict(variables)

    def open_descriptors(self) -> list[int]:
        """Return the inherited file descriptors that are still open and inheritable.

        If one was closed, its number may now belong to a file of the node, which a command must not get.
        """
        return list(filter(_is_inheritable, self.descriptors))

    def changed_directory(self) -> str | None:
        """Return the inherited working directory if this process has left it, and otherwise None.

        A command does not change its directory without need, because a process may be in one that it cannot enter.
        """
        return None if self.directory == _directory() else self.directory

    def changed_limits(self) -> dict[int, tuple[int, int]]:
        return {which: limit for which, limit in self.limits.items() if limit != resource.getrlimit(which)}


@cache
def inherited() -> Inherited:
    """Return the environment, limits and signal settings that this process had at the first call of this function.

    Make that call before signals are handled, limits are raised, or the user's code is imported.
    """
    # Windows lacks `resource`. It imports this module, but never calls this function.
    umask = os.umask(0o077)
    os.umask(umask)
    try:
        candidates = list(map(int, os.listdir("/dev/fd")))
    except OSError:
        candidates = list(range(DESCRIPTORS_MAX))
    resources = {value for name, value in vars(resource).items() if name.startswith("RLIMIT_")}
    ignored = (each for each in signal.valid_signals() if signal.getsignal(each) == signal.SIG_IGN)
    return Inherited(
        environ=original_environment(),
        descriptors=tuple(each for each in candidates if each > 2 and _is_inheritable(each)),
        directory=_directory(),
        umask=umask,
        limits={which: resource.getrlimit(which) for which in resources},
        ignored=tuple(each for each in ignored if each not in RESET),
        blocked=tuple(signal.pthread_sigmask(signal.SIG_BLOCK, ())),
    )


def _is_inheritable(descriptor: int) -> bool:
    with suppress(OSError):
        return os.get_inheritable(descriptor)
    return False


def _directory() -> str | None:
    with suppress(OSError):
        return os.getcwd()
    return None
