"""`ConvertedMembers`: remembers the entries that no member with a plain class can have acknowledged
(docs/design/transactions.md#conversion).
"""

from __future__ import annotations

from functools import partial
from typing import Final

from msgspec.structs import replace

from .....core.version_numbers import program_of
from .....core.versions import may_have_older_members
from .....storage.audit import Converted
from ..context import Context
from ..opening import Opened


class ConvertedMembers:
    """Keeps `Audit.converted` up to date while a conversion is not in force.

    A command that rows refuse fails if all members have the converted class, and otherwise stops the node. Which members
    are reachable during a replay says nothing about the time of the entry, so the replay uses this record.
    """

    def __init__(self, context: Context, opened: Opened) -> None:
        self._context, self._file, self._incarnation = context, opened.audit, opened.incarnation
        objects = context.applier.local.objects
        replicas = () if objects is None else objects.objects.values()
        self._version: Final = max((each.__totora_converted__ for each in replicas), default=0)
        self._is_writing = False
        self._known = known = self._file.stored.converted
        # A start in between may have been one of a plain class, even of a release that leaves the file as it is.
        if known.open_in and known.open_in == opened.incarnation - 1:
            self._known = self._up_to_end(known)
        self._known = replace(self._known, open_in=0)

    def may_have_older_members(self) -> bool:
        """Whether a member may have executed the current entry with an earlier version of the program."""
        self.review()
        context, known = self._context, self._known
        index = context.applier.applied_index + 1
        term = context.raft.log.term_at(index)  # A later leader may have replaced the recorded entries.
        is_recorded = index <= known.last_index and term is not None and term <= known.last_term
        return not (is_recorded and known.version >= self._version) and may_have_older_members(
            context.raft.state
        )

    def review(self) -> None:
        """Call this when a link or the members may have changed, and regularly, because a write may fail."""
        raft = self._context.raft
        is_converting = self._version > (program_of(raft.log.summary.machine_version) or 1)
        is_open = is_converting and not may_have_older_members(raft.state)
        if is_open != bool(self._known.open_in):
            known = Converted(self._version, open_in=self._incarnation if is_open else 0)
            self._known = self._up_to_end(known)
        if not self._is_writing and self._known != self._file.stored.converted:
            self._is_writing = True
            self._context.keeper.submit(
                partial(self._file.update, converted=self._known),
                lambda _, error: self._context.guard(self._written, error),
            )

    def _written(self, error: BaseException | None) -> None:
        self._is_writing = False
        if error is None:
            self.review()

    def _up_to_end(self, known: Converted) -> Converted:
        log = self._context.raft.log
        return replace(known, last_index=log.last_index, last_term=log.term_at(log.last_index) or 0)
