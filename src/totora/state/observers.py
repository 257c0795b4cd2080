"""`Observers`: the parts of a node that act after entries are applied. Each is called only while it has work.

    a part gets work -> `register` -> `applied` after each slice -> `has_work` is false -> no more calls

Registering too often costs a few calls, and changes nothing else. Registering too late is a bug, so the simulator
checks that every part with work is registered (`sim.checks.waiting`).
"""

from abc import ABC, abstractmethod
from collections.abc import Iterable, Iterator

from ..types import LogIndex


class Observer(ABC):
    """A part that acts when more entries are applied.

    All observers are registered at the start, when the role of the node changes, when a version comes into force, and when the
    state is replaced. Whatever else makes `has_work` true must call `register` afterwards.
    """

    is_registered = True

    def register(self) -> None:
        """Have `applied` called the next time that the applier has run. Any thread may call this."""
        self.is_registered = True

    @property
    @abstractmethod
    def has_work(self) -> bool:
        """Whether the observer must stay registered.

        False promises that `applied` would do nothing, whichever commands follow, until `register` is called.
        """

    @abstractmethod
    def applied(self, index: LogIndex, /) -> None:
        """Called when the entries up to `index` are applied, and no command is unfinished."""

    @abstractmethod
    def stop(self) -> None:
        """Called when the node stops."""


class Observers:
    """The observers of one node. They are called in the order in which they were added, whenever they have registered."""

    def __init__(self) -> None:
        self._all: list[Observer] = []

    def __iter__(self) -> Iterator[Observer]:
        return iter(self._all)

    def add(self, observers: Iterable[Observer]) -> None:
        self._all += observers

    def register_all(self) -> None:
        for observer in self._all:
            observer.register()

    def applied(self, index: LogIndex) -> None:
        for observer in self._all:
            if observer.is_registered:
                observer.applied(index)
                # Clear the flag before reading `has_work`. Assigning the one to the other could overwrite a
                # registration that another thread makes in between.
                observer.is_registered = False
                if observer.has_work:
                    observer.is_registered = True

    def stop(self) -> None:
        for observer in self._all:
            observer.stop()
