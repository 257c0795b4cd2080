"""`AcceptedReplay`: remembers which differences an operator has accepted, because each start may repeat the replay."""

import zlib
from typing import Literal

from msgspec.structs import replace

from ....raft.storage.audit import Accepted
from ....types import LogIndex
from ..context import Context
from .audit_keeper import AuditKeeper
from .comparing import Finding


class AcceptedReplay:
    """The other outcomes of re-executed commands that an operator has accepted with `--accept-replay`.

    start_index: the replay begins after this entry.
    option_index: the setting of this start accepts all differences up to this entry.
    """

    def __init__(self, context: Context, audit: AuditKeeper, start_index: LogIndex) -> None:
        self._audit, self._program = audit, context.program
        self._is_repeated = context.local.is_in_memory
        option, stored = context.settings.accept_replay, audit.accepted
        if stored is not None and stored.start_index != start_index:
            stored = None
        # A setting that is left over from an earlier edit must not accept the differences of a new one. It is
        # recognized by its value, because the refusal of a new edit would name a later entry.
        is_left = stored is not None and stored.option == option < context.raft.log.last_index
        self.option_index: LogIndex = 0 if is_left else option
        self._stored = stored if stored is not None and stored.last_index > self.option_index else None
        self._seen = Accepted(option, context.program, start_index)

    def judge(self, finding: Finding) -> Literal["accepted", "edited", "changed"] | None:
        """Check the outcome of a comparison against the differences that were accepted at an earlier start.

        A difference that this start accepts is recorded.

        Returns "accepted" if the stored acceptance covers the difference, and None if it says nothing about it. If the
        replay no longer has the accepted outcome, returns "edited" for another program, and "changed" for the same.
        """
        view, stored = finding.view, self._stored
        differs = finding.difference is not None or finding.lost_difference is not None
        if differs and finding.entry.point_index:
            self._seen = replace(self._seen, state_index=view.index, state=view.checksum)
        elif differs:
            results = zlib.crc32(f"{view.index} {view.checksum}".encode(), self._seen.results)
            self._seen = replace(self._seen, results_index=view.index, results=results)
        if stored is None or view.index > stored.last_index:
            if differs and view.is_replayed and self._is_repeated and view.index <= self.option_index:
                self._audit.accepted = self._seen
                self._audit.write()
            return None
        is_edited = self._program != stored.program
        has_other_results = view.index == stored.results_index and self._seen.results != stored.results
        # Check whether the replay has reached the last state that the operator accepted; no earlier one is stored.
        # A checksum of 0 cannot prove that. It means that the state differed from the log only in checksums that may
        # also differ between correct replicas.
        has_other_state = view.index == stored.state_index and (
            view.checksum != stored.state or not view.checksum
        )
        is_new = differs and view.index > (
            stored.state_index if finding.entry.point_index else stored.results_index
        )
        if has_other_results or is_new or (has_other_state and is_edited):
            return "edited" if is_edited else "changed"
        return "accepted" if differs else None
