"""Checks the invariants of the code that decides whether a node may trust its data, between the steps of a node.

Many places change the conditions of a node, and each must then bring its `CallGate` up to date. If one forgets that, the
node answers from a state that may be wrong, or lets calls wait for ever.
"""

from typing import Final

from ..raft.node.runtime import Runtime
from ..state.apply.local_machine import LocalMachine
from ..state.node.applied_machine import AppliedMachine
from ..state.replica.judging.rights import ALSO_HOLD, Condition
from ..state.replica.replica import Replica

AGREES: Final = "the gate for calls agrees with the table of rights"
IMPLIED: Final = "a condition comes with those that `ALSO_HOLD` lists"
HAS_VERDICT: Final = "a node that serves a mismatch has that verdict, which outlasts a restart"

CONDITIONS_EVERY: Final = 8
"""After how many steps the conditions are checked again. A check after each step made simulations a fifth slower."""


def check_trust(runtime: Runtime, step_count: int) -> None:
    """Check a running node between two of its steps. Raises AssertionError if it has broken an invariant."""
    if not isinstance(state := runtime.state, AppliedMachine):
        return
    replica = state.machine.replica
    _check_gate(replica)
    if step_count % CONDITIONS_EVERY == 0:
        _check_conditions(replica)


def _check_gate(replica: Replica) -> None:
    gate, auditor, id = replica.context.gate, replica.auditor, replica.context.raft.id
    assert gate.is_held != auditor.may("answer"), f"{AGREES}: node {id} " + (
        "holds its calls, but may answer" if gate.is_held else "serves calls, but may not answer"
    )
    assert gate.refusal is not None or auditor.may("admit"), (
        f"{AGREES}: node {id} takes calls, but may not admit"
    )
    # Replicated objects can also be unusable because of their release, which the table learns from the gate.
    if (
        gate.unusable is not None
        and type(replica.context.local).review_usability is LocalMachine.review_usability
    ):
        assert gate.why_unusable() is not None, f"{AGREES}: node {id} refuses calls, but may admit"


def _check_conditions(replica: Replica) -> None:
    context, is_in = replica.context, replica.auditor.rights.is_in
    for condition, others in ALSO_HOLD.items():
        assert not is_in(condition) or all(map(is_in, others)), (
            f"{IMPLIED}: node {context.raft.id} is {condition}"
        )
    assert not is_in(Condition.REPORTED) or context.verdicts.mismatch is not None, HAS_VERDICT
