"""`FormerEnvironment`: remembers which old commands may have run with another Python or SQLite than this node has.

Equal results do not show that such a command has the same effect here. So the node serves its effect only after a
member has confirmed or supplied the state, and otherwise refuses to run (docs/design/divergence.md#mixed-versions).
"""

from typing import Final

from ....raft.node.directory.opening import Opened
from ....raft.storage.audit import EnvironmentRecord, LastRun
from ....types import LogIndex
from ...fingerprint.environment import environment_of
from ..context import Context
from .audit_keeper import AuditKeeper


class FormerEnvironment:
    """Keeps the `EnvironmentRecord` of the audit file.

    matters: whether this node executes commands whose effect may depend on its Python or SQLite.
    """

    def __init__(self, context: Context, audit: AuditKeeper, opened: Opened) -> None:
        self._context, self._audit, self._incarnation = context, audit, opened.incarnation
        settings = context.settings
        self._own: Final = environment_of(context.program)
        runs_commands = self._own != 0 and not context.local.runs_once(settings)
        self.matters: Final = runs_commands and not settings.mixed_versions
        self.program, self.last_index = 0, 0
        """The program with the other versions, and the last entry that it may have executed. Both are 0 without one."""
        if not self.matters:
            return
        audit.environment = EnvironmentRecord(self._own)
        record, run = _stored_record(opened), opened.audit.stored.last_run
        if record.former_index >= max(opened.start_index, 1):
            # The last start has not got past those commands. After a return to their versions, nothing is left to note.
            self.note(record.former_versions, record.former_index)
        elif run is not None and run.has_stopped and run.incarnation == opened.incarnation - 1:
            self.note(record.versions, run.applied_index)
        else:
            # A crash may have undone the effect of any entry in the log.
            self.note(record.versions, context.raft.log.last_index)

    def has_other_versions(self, program: int) -> bool:
        """Whether this fingerprint is known to have another Python or SQLite than this node."""
        return environment_of(program) not in (0, self._own)

    def note(self, program: int, last_index: LogIndex) -> None:
        """Record that this program may have executed the commands up to `last_index`, if its versions are others."""
        if self.matters and self.has_other_versions(program) and last_index > self.last_index:
            self.program, self.last_index = program, last_index
            self._audit.environment = EnvironmentRecord(self._own, environment_of(program), last_index)

    def includes(self, index: LogIndex) -> bool:
        """Whether the command at `index` may have run with other versions, and no operator has accepted a replay."""
        return self._context.settings.accept_replay < index <= self.last_index

    @property
    def may_reach_further(self) -> bool:
        """Whether the other versions may also have executed commands after `last_index`, at another member.

        For example, a leader acknowledges a command before its followers apply it, and all nodes may stop in between.
        """
        return self._context.settings.accept_replay <= self.last_index and self.program != 0

    def forget(self) -> None:
        """Drop the record, because the node serves new commands. After a crash, its present versions are the former ones."""
        if self.last_index:
            self.program, self.last_index = 0, 0
            self._audit.environment = EnvironmentRecord(self._own)
            self._audit.write()

    async def record_stop(self) -> None:
        """Tell the next start how far this process has come. Later entries in its log have not run at this node."""
        if self.matters:
            applied_index = self._context.progress.applied_index
            self._audit.last_run = LastRun(
                self._incarnation, applied_index, self._context.boot_id, has_stopped=True
            )
            await self._audit.record_run()


def _stored_record(opened: Opened) -> EnvironmentRecord:
    """Return the record of the previous start. Without one, as after release 0.19.0, the saved state names the program."""
    stored = opened.audit.stored
    saved = stored.history or opened.origin.label
    return stored.environment or EnvironmentRecord(0 if saved is None else environment_of(saved.program))
