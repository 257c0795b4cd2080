"""`choose_environment`: which Python and SQLite a leader puts in force for the next commands. It knows no node."""

from collections.abc import Mapping
from typing import NamedTuple

from ....raft.core.configuration import Configuration
from ....raft.core.environments import ANY
from ....raft.core.quorum import has_quorum
from ....types import NodeId


class Voter(NamedTuple):
    """What the leader knows about a voter, which may be the leader itself.

    is_serving: it is connected, and does not wait.
    is_current: it has applied all commands in the leader's log.
    """

    environment: int
    is_serving: bool
    is_current: bool


def choose_environment(
    in_force: int, fallback: int, voters: Mapping[NodeId, Voter], configuration: Configuration
) -> int:
    """Return the environment of most voters, or else the one in force if a voter serves with it, or else `fallback`.

    While the environment in force still serves, only current voters count for another. Otherwise a change would stop
    the nodes that have all commands, in favour of nodes that may be unable to copy the missed ones.

    voters: those that have reported, also if they are no longer connected.
    """
    is_served = any(each.is_serving and each.environment == in_force for each in voters.values())
    environments = sorted({each.environment for each in voters.values()})

    def has_majority(environment: int, counted: Mapping[NodeId, Voter]) -> bool:
        return has_quorum(configuration, lambda id: id in counted and counted[id].environment == environment)

    able = {id: each for id, each in voters.items() if each.is_serving and (each.is_current or not is_served)}
    for environment in environments:
        if has_majority(environment, able):
            return environment
    if len(environments) > 2 and not any(has_majority(each, voters) for each in environments):
        return ANY  # Any other choice would make a majority wait.
    return in_force if is_served else fallback
