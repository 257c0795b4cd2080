"""The five safety properties of Figure 3, as assertions.

The arguments are what an observer of all servers knows. Each function raises an AssertionError with the name of the property if
it does not hold. Logs are sequences of batches, without the entries that a snapshot has replaced.
"""

from collections.abc import MutableMapping, Sequence

from totora.raft.core.batch import Batch
from totora.types import LogIndex, NodeId, Term

__all__ = [
    "election_safety",
    "leader_append_only",
    "leader_completeness",
    "log_matching",
    "state_machine_safety",
]


def election_safety(leaders: MutableMapping[Term, NodeId], term: Term, leader_id: NodeId) -> None:
    """At most one leader can be elected in a given term (section 5.2).

    leaders: the leaders seen so far. The function adds this one.
    """
    known = leaders.setdefault(term, leader_id)
    assert known == leader_id, f"Election Safety: nodes {known} and {leader_id} both lead in term {term}"


def leader_append_only(before: Sequence[Batch], after: Sequence[Batch]) -> None:
    """A leader never overwrites or deletes entries in its log; it only appends (section 5.3)."""
    assert list(after[: len(before)]) == list(before), (
        "Leader Append-Only: a leader changed what its log held"
    )


def log_matching(one: Sequence[Batch], other: Sequence[Batch]) -> None:
    """If two logs contain an entry with the same index and term, they are identical up to that entry (section 5.3)."""
    by_index = {batch.first_index: batch for batch in other}
    matched = False
    for batch in reversed(one):
        counterpart = by_index.get(batch.first_index)
        if counterpart is None:
            continue
        if matched or counterpart.term == batch.term:
            matched = True
            assert counterpart == batch, (
                f"Log Matching: {batch!r} and {counterpart!r} differ below an entry that agrees"
            )


def leader_completeness(
    committed: Sequence[tuple[Batch, Term]], term: Term, log: Sequence[Batch], base_index: LogIndex = 0
) -> None:
    """An entry that is committed in a term is in the logs of the leaders of all later terms (section 5.4).

    committed: batches, each with the term in which it was committed.
    log: the log of the leader of `term`, after `base_index`.
    """
    by_index = {batch.first_index: batch for batch in log}
    for batch, committed_in in committed:
        if committed_in < term and batch.first_index > base_index:
            assert by_index.get(batch.first_index) == batch, (
                f"Leader Completeness: the leader of term {term} lacks {batch!r}, committed in term {committed_in}"
            )


def state_machine_safety(applied: MutableMapping[LogIndex, Batch], batch: Batch) -> None:
    """If a server has applied an entry at an index, no other server ever applies a different one there (section 5.4.3)."""
    known = applied.setdefault(batch.first_index, batch)
    assert known == batch, f"State Machine Safety: {known!r} and {batch!r} were both applied"
