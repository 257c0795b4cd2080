"""Bugs in commands that only the leader executes."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from tests.mutants.bug import Bug, Mistake
from totora.aio.server.apply.applier import Applier
from totora.aio.server.execution.executor import Executor

__all__ = ["BUGS"]

OTHER_STATE: Final = (
    "a command runs on the effects of all earlier ones",
    "a caller sees only what is committed",
)
NO_EFFECTS: Final = "NondeterminismError"
APPLY_ALL: Final = "lambda: self._context.applier.committed(self._state.log.last_index)"


def _bug(name: str, breaks: str, mistakes: Sequence[Mistake], violates: Sequence[str], test: str) -> Bug:
    return Bug(name, breaks, "design/execution.md", mistakes, violates, [test], workload="receipts")


BUGS: Final = (
    _bug(
        "leader_state_outlives_its_term",
        "A node that loses the leadership drops the state on which it has executed commands.",
        [
            (Executor.abandon, "self._refuse_all(", "kept = self._recorder; self._refuse_all("),
            (Executor.abandon, '"not_leader")', '"not_leader"); self._recorder = kept'),
            (Executor._current_recorder, "self._start_over()", "self._basis and self._start_over()"),
        ],
        OTHER_STATE,
        "test_leader_that_returns_has_forgotten_its_uncommitted_commands",
    ),
    _bug(
        "answer_before_the_commit",
        "A caller gets the outcome of a command only when its effects are committed.",
        [
            (
                Executor._append_finished,
                "appender.begin(",
                f"self._context.clock.call_soon({APPLY_ALL}); appender.begin(",
            )
        ],
        OTHER_STATE[1:],
        "test_nobody_sees_a_command_before_its_commit",
    ),
    _bug(
        "execution_before_the_log_is_applied",
        "A leader executes a command only when it has applied all earlier ones in its log.",
        [(Executor._current_recorder, "progress.applied_index >= self._awaited_index", "True")],
        OTHER_STATE,
        "test_new_leader_applies_its_log_before_it_executes_a_command",
    ),
    _bug(
        "snapshot_between_effects_and_calls",
        "No snapshot begins between effects and their calls.",
        [(Applier.is_between_batches.fget, "not self._effects.is_waiting and ", "")],
        ("node N stopped by itself", NO_EFFECTS),
        "test_requested_snapshot_waits_for_the_calls_of_committed_effects",
    ),
)
