"""Checks that a node holds its calls exactly while the table of rights denies it the right to answer.

Many places change the conditions of a node, and each must then bring its `CallGate` up to date. If one forgets that, the
node answers from a state that is in doubt, or lets calls wait for ever.
"""

from ..raft.node.runtime import Runtime
from ..state.node.applied_machine import AppliedMachine

AGREES = "the gate for calls agrees with the table of rights"


def check_call_gate(runtime: Runtime) -> None:
    """Check the gate of a running node between two of its steps. Raises AssertionError if it is out of date."""
    if not isinstance(state := runtime.state, AppliedMachine):
        return
    replica = state.machine.replica
    is_held = replica.context.gate.is_held
    assert is_held != replica.auditor.may("answer"), f"{AGREES}: node {replica.context.raft.id} " + (
        "holds its calls, but may answer" if is_held else "serves calls, but may not answer"
    )
