"""Sentences about the state of a cluster: its problems, and why it does not answer requests."""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Final, TypeAlias

from ...errors import RaftError, Unavailable
from ...session.explain import BEHIND
from ...types import Address, NodeId, NodeStatus, format_address
from .text import count

__all__ = ["ASK_S", "Found", "nodes_called", "remarks", "silence", "trouble", "wellbeing"]

Found: TypeAlias = Mapping[NodeId, NodeStatus | RaftError]
"""The status of each node in --nodes, or the reason why there is none."""

_PREFIX: Final = re.compile(r"^(node \d+):")

ASK_S: Final = 1.0
"""Timeout for the status of a node."""


def nodes_called(ids: list[NodeId]) -> str:
    """`node 1`, `nodes 1, 2`."""
    return f"{'node' if len(ids) == 1 else 'nodes'} {', '.join(map(str, ids))}"


def silence(error: RaftError) -> str:
    """Why a node has no status."""
    return error.why if isinstance(error, Unavailable) else str(error)


def _silent(found: Found) -> list[str]:
    """Why nodes did not answer. Nodes with the same reason share a sentence."""
    reasons: dict[str, list[NodeId]] = {}
    for id, status in found.items():
        if isinstance(status, RaftError):
            reasons.setdefault(silence(status), []).append(id)
    return [_about(ids, words) for words, ids in reasons.items()]


def _about(ids: list[NodeId], words: str) -> str:
    """Put the nodes before a sentence that does not begin with them."""
    named = nodes_called(ids)
    return words if words.startswith(f"{named} ") else f"{named}: {words}"


def _answered(found: Found) -> list[NodeStatus]:
    return [status for status in found.values() if isinstance(status, NodeStatus)]


def trouble(found: Found) -> str | None:
    """Why the cluster cannot answer requests; None: no reason is known."""
    answered = _answered(found)
    if not answered:
        return f"no node answers ({'; '.join(_silent(found))})"
    leaders = [status for status in answered if status.role == "leader"]
    why = next((status.why for status in [*leaders, *answered] if status.why is not None), None)
    if not leaders:
        if why is None and any(status.leader is not None for status in answered):
            return None
        return f"there is no leader: {why}" if why and "no leader" not in why else why or "there is no leader"
    return why


def remarks(found: Found, nodes: Mapping[NodeId, Address]) -> list[str]:
    """Sentences about problems, without repetitions."""
    answered = _answered(found)
    lines = (
        [] if not answered or any(s.role == "leader" for s in answered) else [_absent_leader(answered, nodes)]
    )
    lines += _silent(found)
    for id, status in found.items():
        if isinstance(status, NodeStatus) and status.id != id:
            lines.append(
                f"node {status.id}, not node {id}, answers at {format_address(nodes[id])}: --nodes is wrong"
            )
    for status in answered:
        if status.why is not None:
            lines.append(_about([status.id], status.why))
        lines += [
            peer.refused
            if peer.refused.startswith(f"node {peer.id} ")
            else f"node {status.id}, of node {peer.id}: {peer.refused}"
            for peer in status.peers
            if peer.refused
        ]
        lines += [
            f"node {peer.id} is {behind:,} entries behind"
            for peer in status.peers
            if peer.member != "leaving"  # A removed node needs no more entries.
            and peer.match_index is not None
            and (behind := status.last_index - peer.match_index) > BEHIND
        ]
        if status.volatile:
            lines.append(f"node {status.id} keeps its log in memory only")
    clusters = {status.cluster_id for status in answered if status.cluster_id is not None}
    if len(clusters) > 1:
        lines.append(
            f"these nodes belong to {count(len(clusters), 'cluster')}: --nodes is wrong, or they were first started with "
            "different lists of nodes; to move a node to another cluster, start it with --join and an empty directory, and add it"
        )
    else:
        lines += _outdated(found, nodes)
    # `node 3: ended ...` and `node 3 ended ...` say the same: this host or another node got the answer.
    return list({_PREFIX.sub(r"\1", line): line for line in reversed(lines)}.values())[::-1]


def _absent_leader(answered: list[NodeStatus], nodes: Mapping[NodeId, Address]) -> str:
    """Who leads if none of the nodes that answered does."""
    newest = max(answered, key=lambda status: status.term)
    if newest.leader is None:
        return "there is no leader"
    if newest.leader not in nodes:
        return f"node {newest.leader} leads, and is not in --nodes"
    return f"node {newest.leader} leads, according to node {newest.id}"


def _outdated(found: Found, nodes: Mapping[NodeId, Address]) -> list[str]:
    """Compare --nodes with the members that the leader knows."""
    leader = next((status for status in _answered(found) if status.role == "leader"), None)
    if leader is None:
        return []
    members = {peer.id: peer.address for peer in leader.peers if peer.member != "leaving"}
    missing = [f"{id}={address}" for id, address in sorted(members.items()) if id not in nodes]
    lines = [f"--nodes lacks {','.join(missing)}"] if missing else []
    gone = [id for id, status in found.items() if isinstance(status, RaftError) and id not in members]
    return [*lines, *(f"node {id} is not a member: remove it from --nodes" for id in gone)]


def wellbeing(found: Found) -> str:
    """A sentence about a cluster that has a leader."""
    leader = max((status for status in _answered(found) if status.role == "leader"), key=lambda s: s.term)
    voters = [peer for peer in leader.peers if peer.member == "voter"]
    linked = 1 + sum(peer.linked for peer in voters)
    waiting = leader.last_index - leader.commit_index
    rest = (
        f"{count(waiting, 'entry waits', 'entries wait')} for a majority" if waiting else "all is committed"
    )
    return f"node {leader.id} leads in term {leader.term}, linked with {linked} of {1 + len(voters)} voters; {rest}"
