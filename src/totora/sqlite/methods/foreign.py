"""`ForeignRecords`: notices the records that a leader with another SQLite or processor has made."""

import sqlite3
from collections.abc import Iterable
from typing import Final

from ...raft.core.batch import Batch, Kind
from ...raft.system.platforms import processors_differ
from ...raft.wire.recorded import Recorded, Stamp, decode_recorded
from ...state.replica.replica import Replica
from ...state.stored.engines import EngineCheck
from ...types import Term
from .applier import stamp_in
from .auditor import RecordedAuditor
from .data import RecordedData


class ForeignRecords:
    """Compares the leader of each batch with this node, and asks the auditor about the batch if they differ."""

    def __init__(
        self, data: RecordedData, replica: Replica, auditor: RecordedAuditor, engines: EngineCheck
    ) -> None:
        self._data: Final = data
        self._replica: Final = replica
        self._auditor: Final = auditor
        self._engines: Final = engines
        self._sqlite_version: Final = sqlite3.sqlite_version
        self._term: Term = 0
        self._has_other_sqlite = self._has_other_processor = False
        """How the leader of `_term` differs from this node: in its version or build of SQLite, and in its processor."""

    def admit(self, batch: Batch) -> bool:
        """Whether this batch may be applied now.

        SQL from a leader with another SQLite or processor may have another effect here, so the auditor decides about
        such a batch. A change of the user's program needs no such care, because replaying SQL runs none of its code.
        """
        auditor = self._auditor
        auditor.reached(batch)
        if batch.term != self._term and (entry := _first_with_engine(batch)):
            self._term, auditor.leader_sqlite = batch.term, entry.engine
            has_other_build = entry.build not in (0, self._data.build)
            self._has_other_sqlite = entry.engine != self._sqlite_version or has_other_build
            self._has_other_processor = processors_differ(entry.processor, self._data.processor)
        is_known = batch.term == self._term
        # The entries of release 0.18.0 name no build, so only the announcement of their leader shows it.
        has_other_sqlite = (is_known and self._has_other_sqlite) or batch.term == self._engines.foreign_term
        auditor.is_foreign = has_other_sqlite or (is_known and self._has_other_processor)
        if not auditor.is_foreign or auditor.admit_foreign(batch, has_other_sqlite=has_other_sqlite):
            return True
        self._replica.expedite()
        return False


def _first_with_engine(batch: Batch) -> Recorded | Stamp | None:
    """Return an entry of this batch that names the leader's SQLite and processor, or None if none does."""
    records: Iterable[Recorded | Stamp] = (
        map(decode_recorded, batch.each_payload()) if batch.kind == Kind.ENTRIES else [stamp_in(batch)]
    )
    try:
        return next((each for each in records if each.engine), None)
    except ValueError:
        # The entry has an unknown format, which the applier reports when it reaches the entry.
        return None
