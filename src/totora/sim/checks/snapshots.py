"""Finds two mistakes of a machine in memory: a snapshot that later commands change, and a `restore` that merges.

A short run rarely shows them by itself. So each replica leaves a snapshot unread while it executes commands. It only
collects bytes, which are tried on new machines when the replicas are compared.

Correct machines must get no report. So this compares only machines that the user's own constructor and `restore` have
made, and never by the bytes of their snapshots, which may differ for equal states.
"""

from collections.abc import Callable, Iterator
from contextlib import suppress
from typing import Any, Final, NamedTuple

from ...state.machine.hooks import begin_snapshot
from ..determinism.guard import unguarded
from .values import Plain, difference, plain

Parts = list[bytes]

Restore = Callable[..., Any]
"""Makes a machine, and restores the given snapshots into it, one after the other."""

SAMPLED_COMMANDS: Final = 64
SAMPLED_BYTES: Final = 256 << 10
"""The approximate total size of the snapshots that are sampled before every single command.

Beyond this size or `SAMPLED_COMMANDS`, one is sampled only when the number of commands is a power of two.
"""

PLACE_CHARACTERS_MAX: Final = 200

_USE_A_COPY: Final = (
    "use `yield` in snapshot() itself, return a list of bytes, or take the parts from a deep copy"
)
_REPLACE: Final = "a running node calls it too, so it must replace or clear every field"


def read_snapshot(machine: Any) -> Parts | None:
    """Take a snapshot, and read all its parts at once.

    Returns None if the machine raises an error, because a node would only log that error.
    """
    with suppress(Exception):
        return list(map(bytes, begin_snapshot(machine)))
    return None


class _Changed(NamedTuple):
    """Evidence that commands have changed a snapshot which was begun before them.

    before, after: the snapshots that were read completely before and after the commands.
    late: the snapshot that began before the commands and was read after them, or the error of reading it.
    """

    before: Parts
    after: Parts
    late: Parts | Exception


class Samples:
    """The snapshots that were sampled from the machines of one class and version.

    states: the snapshots, by the number of commands before them.
    changed: the cases in which a snapshot was different when it was read after further commands.
    latest: the newest snapshot, or None if all samples have been checked.
    """

    def __init__(self) -> None:
        self.states: dict[int, Parts] = {}
        self.changed: dict[int, _Changed] = {}
        self.latest: Parts | None = None

    def find_mistake(self, restore: Restore) -> str | None:
        """Try the samples on new machines, and describe the first mistake with its field and its remedy.

        Returns None if there is no mistake.
        """
        if self.latest is None:
            return None
        for count, changed in self.changed.items():
            if (where := _changed_place(restore, changed)) is not None:
                return f"later commands change a snapshot that began after {count} commands, at {where}: {_USE_A_COPY}"
        if (mistake := _restore_mistake(restore, [*self.states.values(), self.latest])) is not None:
            return f"restore() {mistake}: {_REPLACE}"
        self.changed.clear()
        self.states = dict(sorted(self.states.items())[:1])
        self.latest = None
        return None


class Sampler:
    """Takes the snapshots of one replica. Like a node, it has only one open at a time.

    Their bytes do not affect the run, so they may depend on a clock or on the order of a set.
    """

    def __init__(self, machine: Any) -> None:
        self._machine = machine
        self._size_bytes = 0
        self._open: tuple[Samples, int, Parts, Iterator[bytes]] | None = None

    def is_cheap(self, count: int) -> bool:
        """Whether a snapshot after each of this many commands costs little."""
        return count <= SAMPLED_COMMANDS and count * self._size_bytes <= SAMPLED_BYTES

    def before_command(self, samples: Samples, count: int) -> None:
        """If a sample is due, read the open snapshot, and begin one that stays unread during the next commands.

        count: the number of commands so far.
        """
        is_due = self.is_cheap(count) or count.bit_count() == 1
        if self._open is not None and not is_due:
            return
        with unguarded():
            before = self.finish() or read_snapshot(self._machine)
            if before is None:
                return
            self._size_bytes = sum(map(len, before))
            if is_due:
                samples.states[count] = before
            with suppress(Exception):  # A node would only log an error of `snapshot`.
                self._open = samples, count, before, begin_snapshot(self._machine)

    def finish(self) -> Parts | None:
        """Read the open snapshot, and record whether commands have changed it.

        Returns a snapshot of the current state, or None if none was open or the machine fails to take one.
        """
        if self._open is None:
            return None
        samples, count, before, unread = self._open
        self._open = None
        late: Parts | Exception
        with unguarded():
            try:
                late = list(map(bytes, unread))
            except Exception as error:
                late = error
            after = read_snapshot(self._machine)
        if after is not None:
            samples.latest = after
            if late != before and len(samples.changed) < SAMPLED_COMMANDS:
                samples.changed[count] = _Changed(before, after, late)
        return after


def _restored(restore: Restore, *snapshots: Parts) -> Any:
    """Restore the snapshots into a new machine, and return that machine or the error that it has raised."""
    try:
        return restore(*snapshots)
    except Exception as error:
        return error


def _difference_from_new(restore: Restore, parts: Parts, machine: Any) -> str | None:
    """Describe where `machine` differs from a new machine that has restored `parts`.

    Returns None if they are equal, or if even two such new machines differ.
    """
    expected = plain(restore(parts))
    where = difference(expected, plain(machine))
    if where is None or difference(expected, plain(restore(parts))):
        return None
    return where if len(where) <= PLACE_CHARACTERS_MAX else f"{where[:PLACE_CHARACTERS_MAX]}..."


def _is_restorable(restore: Restore, parts: Parts) -> bool:
    return not isinstance(_restored(restore, parts), Exception)


def _changed_place(restore: Restore, changed: _Changed) -> str | None:
    before, after, late = changed
    if not (_is_restorable(restore, before) and _is_restorable(restore, after)):
        return None
    outcome = late if isinstance(late, Exception) else _restored(restore, late)
    if not isinstance(outcome, Exception):
        return _difference_from_new(restore, before, outcome)
    if before == after:  # The commands changed nothing, so they have not caused the error.
        return None
    # An error does not name its field, so list those that the commands have changed.
    fields = _changed_fields(plain(restore(before)), plain(restore(after)))
    return f"{' or '.join(fields) or 'what it iterates over'}, so that it fails with {outcome!r}"


def _changed_fields(before: Plain, after: Plain) -> list[str]:
    if isinstance(before, dict) and isinstance(after, dict):
        return [name for name in before | after if before.get(name) != after.get(name)]
    return []


def _restore_mistake(restore: Restore, states: list[Parts]) -> str | None:
    """Describe how `restore` fails on a machine that already has a state, or return None if it works.

    The first and the last state are each restored over all others. The first one matters because a repair may take a
    node back to an earlier state.
    """
    if isinstance(_restored(restore, *states), Exception):
        # Some machines cannot restore their initial state, of which no node takes a snapshot.
        states = [parts for parts in states if _is_restorable(restore, parts)]
    for parts in states[:1] + states[-1:]:
        used = _restored(restore, *states, parts)
        if isinstance(used, Exception):
            return f"raises {used!r} if the machine already has a state"
        if (where := _difference_from_new(restore, parts, used)) is not None:
            return f"keeps a part of the former state at {where}"
    return None
