"""`StoredLongCalls`: names a call while it occupies the thread of a stored machine, because it may never end."""

from collections.abc import Callable
from dataclasses import dataclass

from ...raft.node.node_context import NodeContext
from ...raft.system.call_threads import place_of
from ...types import LogIndex
from ..apply.long_calls import CHECKS_MIN
from ..apply.progress import Progress
from ..supervision.naming import Activity, Kind, Naming, name_of_query
from .local import LocalStored


@dataclass(slots=True)
class _Call:
    """A call that was seen in the machine's thread, as a value of `StoredData.running`.

    checks: how many ticks have seen it again.
    problem: its description for the status, or None if it has not run for long yet.
    """

    running: tuple[Kind, object]
    activity: Activity
    naming: Naming
    seen_ns: int
    checks: int = 0
    problem: str | None = None


class StoredLongCalls:
    """Watches the machine's thread from the event loop, so that the thread need not read a clock for each command.

    on_slow: see `Surroundings`. The error of a duration is at most the time between two ticks.
    """

    def __init__(
        self, node: NodeContext, local: LocalStored, progress: Progress, on_slow: Callable[[str, int], None]
    ) -> None:
        self._raft, self._clock, self._log = node.engine.raft, node.ports.clock, node.log
        self._local, self._data, self._progress = local, local.data, progress
        self._on_slow = on_slow
        self._call: _Call | None = None

    def next_index(self) -> LogIndex:
        """Return the entry that the machine is executing, or else the first that it has not applied.

        The commands of a transaction count as applied only at its end, so the running one may be far ahead.
        """
        running = self._data.running
        if running is not None and running[0] == self._data.command_kind:
            return self._data.current_index
        return self._progress.applied_index + 1

    def problem(self) -> str | None:
        """Describe a long call for which commands wait, as words to follow "node N", or return None if there is none.

        Any thread may call this.
        """
        if (call := self._call) is None:
            return None
        do_entries_wait = self._progress.applied_index < self._raft.commit_index
        # A trial of migrations, or a command that the leader executes before logging it, delays commands that are not
        # in the log yet. The commit index does not show those, so such a call is always reported.
        is_ahead = call.activity.kind in ("stored trial", "command at the leader")
        return call.problem if do_entries_wait or is_ahead else None

    def tick(self) -> None:
        running, call, now_ns = self._data.running, self._call, self._clock.awake_ns()
        if call is not None and call.running is running:
            self._review(call)
            return
        if call is not None and call.checks and call.activity.kind not in ("stored hook", "stored trial"):
            self._on_slow(call.activity.name, now_ns - call.seen_ns)
        self._call = None
        if running is not None:
            self._call = _Call(running, self._activity(*running), Naming(self._clock, self._log), now_ns)

    def _review(self, call: _Call) -> None:
        call.checks += 1
        if call.checks >= CHECKS_MIN and call.naming.is_due:
            place = place_of(self._data.thread_id)
            call.naming.report(call.activity, place)
            call.problem = f"is still executing {call.activity.name} at entry {call.activity.entry}: {place}"

    def _activity(self, kind: Kind, subject: object) -> Activity:
        if kind == "stored query":
            return Activity(
                kind, name_of_query(type(subject).__name__, subject), self._progress.applied_index
            )
        if kind == "command at the leader":
            return Activity(kind, str(subject), self.next_index())
        if kind == "stored trial":
            return Activity(kind, f"a trial of the migrations to version {subject}", self.next_index())
        name = self._local.name_of_command(subject) if kind == self._data.command_kind else f"{subject}()"
        return Activity(kind, name, self.next_index())
