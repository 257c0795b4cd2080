"""Majorities of voters.

During a membership change there are two sets of voters, the new one and the old one. Each agreement then needs a majority of both
(joint consensus, section 6). At other times the old set is empty and does not count.
"""

from collections.abc import Callable, Collection, Mapping

from ...types import LogIndex, NodeId
from .configuration import Configuration


def _majority(voters: Collection[NodeId]) -> int:
    return len(voters) // 2 + 1


def has_quorum(configuration: Configuration, agreeing: Callable[[NodeId], bool]) -> bool:
    """Whether a majority of each set of voters is `agreeing`. False if there are no voters."""
    for voters in (configuration.voters, configuration.voters_old):
        if voters and sum(map(agreeing, voters)) < _majority(voters):
            return False
    return bool(configuration.voters)


def committed_index(configuration: Configuration, match_index: Mapping[NodeId, LogIndex]) -> LogIndex:
    """Return the highest index that a majority of each set of voters has stored (section 5.3).

    match_index: the last stored entry of each voter. A missing voter counts as 0.
    """
    index = _majority_holds(configuration.voters, match_index)
    old = configuration.voters_old
    return min(index, _majority_holds(old, match_index)) if old else index


def _majority_holds(voters: Collection[NodeId], match_index: Mapping[NodeId, LogIndex]) -> LogIndex:
    held = sorted([match_index.get(voter, 0) for voter in voters])
    return held[(len(held) - 1) // 2]
