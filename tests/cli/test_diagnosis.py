"""Tests the sentences of `totora status` about nodes that answer and nodes that do not, and the width of its table."""

from itertools import product
from typing import Any

import msgspec
import pytest

from totora import NodeStatus, PeerStatus, RaftError, Unavailable
from totora.cli.commands.status import report
from totora.raft.client.diagnosis import describe_margins, diagnose, why_unavailable
from totora.raft.wire.handshake import EMPTY_MEMBER
from totora.reasons import Reason
from totora.types import RoleName

NODES = {1: ("127.0.0.1", 7001), 2: ("127.0.0.1", 7002), 3: ("node-three.example.org", 7003)}
REFUSED = Unavailable("connection refused")
MARGINS = (
    "the cluster may stop if a voter fails",
    "the cluster survives 1 more failure",
    "the cluster survives 2 more failures",
)


def status(id: int, role: RoleName = "follower", **more: Any) -> NodeStatus:
    fields: dict[str, Any] = {
        "term": 7,
        "leader": None,
        "last_index": 12_345_678,
        "commit_index": 12_345_677,
        "applied_index": 12_345_676,
        "durable_index": 12_345_678,
        "cluster_id": "c1",
        "store_id": f"s{id}",
        "incarnation": 1,
        "volatile": False,
        "peers": (),
    }
    return NodeStatus(id=id, role=role, **fields | more)


FOLLOWERS = tuple(PeerStatus(id=id, address=f"10.0.0.{id}:7000", linked=True) for id in (1, 3))
HEALTHY: dict[int, NodeStatus | RaftError] = {
    1: status(1, leader=2),
    2: status(2, "leader", leader=2, peers=FOLLOWERS),
    3: status(3, leader=2),
}
LEADERLESS: dict[int, NodeStatus | RaftError] = {
    1: status(1, "pre-candidate", why="no quorum: 1 of 3 voters reachable from node 1, nodes 2, 3 are not"),
    2: REFUSED,
    3: REFUSED,
}


def lines(found: dict[int, NodeStatus | RaftError], width: int | None = None) -> list[str]:
    return report(found, NODES, width=width, colorful=False)


# -- remarks


def test_healthy_cluster_has_no_diagnosis() -> None:
    assert diagnose(HEALTHY, NODES) == []
    assert why_unavailable(HEALTHY) is None


def test_missing_leader_is_explained() -> None:
    assert diagnose(LEADERLESS, NODES) == [
        "there is no leader",
        "nodes 2, 3: connection refused",
        "node 1: no quorum: 1 of 3 voters reachable from node 1, nodes 2, 3 are not",
    ]
    assert why_unavailable(LEADERLESS) == (
        "there is no leader: no quorum: 1 of 3 voters reachable from node 1, nodes 2, 3 are not"
    )


def test_missing_leader_is_reported_once() -> None:
    why = "no leader is known in term 7: an election is due"
    assert why_unavailable({1: status(1, why=why, reasons=((why, Reason.NO_LEADER),))}) == why
    assert why_unavailable({1: status(1)}) == "there is no leader"


def test_no_node_answers() -> None:
    found: dict[int, NodeStatus | RaftError] = {
        1: REFUSED,
        2: Unavailable("did not answer in time"),
        3: REFUSED,
    }
    assert (
        why_unavailable(found)
        == "no node answers (nodes 1, 3: connection refused; node 2: did not answer in time)"
    )
    assert diagnose(found, NODES) == ["nodes 1, 3: connection refused", "node 2: did not answer in time"]


@pytest.mark.parametrize("why", ["node 1 was removed from the cluster", "node 1 waits to be added"])
def test_node_that_is_no_member_hides_no_cause(why: str) -> None:
    outside = status(1, member=None, why=why)
    voter = status(2, why="no quorum: 1 of 2 voters reachable from node 2, node 3 is not")
    assert why_unavailable({1: outside, 2: voter, 3: REFUSED}) == f"there is no leader: {voter.why}"
    assert (
        why_unavailable({1: outside, 2: REFUSED, 3: REFUSED})
        == "no member answers (nodes 2, 3: connection refused)"
    )
    assert why_unavailable({1: outside, 2: status(2, "leader"), 3: REFUSED}) is None
    assert why_unavailable({1: outside, 2: status(2, leader=3), 3: REFUSED}) is None
    assert why_unavailable({1: outside}) == f"there is no leader: {why}"


def test_stalled_commit_is_explained() -> None:
    stuck = status(2, "leader", peers=FOLLOWERS, why="commit waits at 7: node 1 has not answered for 1.5 s")
    assert why_unavailable({1: status(1, why="slow"), 2: stuck}) == stuck.why, "the leader knows best"
    assert "node 2: commit waits at 7: node 1 has not answered for 1.5 s" in diagnose(
        {1: REFUSED, 2: stuck}, NODES
    )


def test_swapped_addresses() -> None:
    assert diagnose({1: status(2, "leader"), 2: status(1)}, NODES) == [
        "node 2, not node 1, answers at 127.0.0.1:7001: --nodes is wrong",
        "node 1, not node 2, answers at 127.0.0.1:7002: --nodes is wrong",
    ]
    (mixed,) = diagnose({1: status(1, "leader"), 2: status(2, cluster_id="c2")}, NODES)
    assert mixed.startswith(
        "these nodes belong to 2 clusters: --nodes is wrong, or they were first started with "
    )


def test_unreachable_leader_is_reported() -> None:
    """The followers know it. It may be missing in --nodes, or only this host cannot reach it."""
    alone: dict[int, NodeStatus | RaftError] = {1: status(1, leader=2)}
    assert diagnose(alone, {1: NODES[1]}) == ["node 2 leads, and is not in --nodes"]
    assert why_unavailable(alone) is None
    assert diagnose(alone | {2: REFUSED}, NODES) == [
        "node 2 leads, according to node 1",
        "node 2: connection refused",
    ]


def test_outdated_node_list() -> None:
    """Node 1 was replaced by node 4, and was stopped."""
    peers = (FOLLOWERS[1], PeerStatus(id=4, address="10.0.0.4:7000", linked=True))
    assert diagnose({1: REFUSED, 2: status(2, "leader", peers=peers), 3: status(3)}, NODES) == [
        "node 1: connection refused",
        "--nodes lacks 4=10.0.0.4:7000",
        "node 1 is not a member: remove it from --nodes",
    ]


def empty(id: int) -> NodeStatus:
    why = f"node {id} waits to be added to a cluster"
    return status(
        id,
        member=None,
        last_index=0,
        commit_index=0,
        cluster_id=None,
        why=why,
        reasons=((why, Reason.WAITS_TO_BE_ADDED),),
    )


CLAIMED = PeerStatus(id=3, address="10.0.0.3:7000", linked=False, refused=f"node 3 {EMPTY_MEMBER}: restore")
CLAIMS = ((CLAIMED.refused, Reason.EMPTY_MEMBER),)


@pytest.mark.parametrize("role", ["leader", "pre-candidate"])
def test_member_that_was_not_restored_does_not_wait_to_be_added(role: RoleName) -> None:
    found = diagnose({2: status(2, role, peers=(FOLLOWERS[0], CLAIMED), reasons=CLAIMS), 3: empty(3)})
    assert CLAIMED.refused in found
    assert not any("waits to be added" in each for each in found)
    assert all("unless it was left out of a restore" in each for each in found if "members remove" in each)


def test_former_cluster_does_not_claim_an_empty_node() -> None:
    old = status(2, "pre-candidate", cluster_id="old", peers=(CLAIMED,), reasons=CLAIMS)
    waits, mixed = diagnose({1: status(1, "leader"), 2: old, 3: empty(3)}, NODES)
    assert (waits, "one was restored" in mixed) == (empty(3).why, True)


def test_node_that_is_missing_after_a_restore_may_be_added() -> None:
    leader = status(2, "leader", peers=FOLLOWERS[:1], removed=(3,))
    *_, few_voters, no_member = diagnose({1: status(1), 2: leader, 3: REFUSED}, NODES)
    assert "start node 3 with --join" in few_voters
    assert no_member.startswith("node 3 is not a member: start it with --join and add it, or ")


def test_sentence_about_a_node_is_printed_once() -> None:
    why = "node 3 shows a certificate for node-2, not for node-3: give every node its own"
    refused = msgspec.structs.replace(FOLLOWERS[1], linked=False, refused=why)
    leader = status(2, "leader", peers=(FOLLOWERS[0], refused))
    assert diagnose({1: status(1, peers=(refused,)), 2: leader, 3: Unavailable(why)}, NODES) == [why]
    refused = msgspec.structs.replace(refused, refused="node 3 ended the TLS handshake")
    leader = status(2, "leader", peers=(FOLLOWERS[0], refused))
    assert diagnose({2: leader, 3: Unavailable("ended the TLS handshake")}, NODES) == [
        "node 3: ended the TLS handshake"
    ]


def test_lagging_follower() -> None:
    """The leader knows how far behind a follower is. A few entries are always in flight, and are not reported."""
    near = PeerStatus(id=1, address="a:1", linked=True, match_index=12_345_000)
    far = PeerStatus(id=3, address="a:3", linked=True, match_index=12_000_000)
    assert diagnose({2: status(2, "leader", peers=(near, far))}, NODES) == [
        "node 3 is 345,678 entries behind"
    ]
    gone = msgspec.structs.replace(far, member="leaving")
    assert diagnose({2: status(2, "leader", peers=(near, gone))}, NODES) == []


def test_refused_peers_and_volatile_nodes() -> None:
    peer = PeerStatus(id=3, address="a:1", linked=False, refused="has another store")
    assert diagnose({1: status(1, "leader", peers=(peer,), volatile=True)}, NODES) == [
        "node 1, of node 3: has another store",
        "node 1 keeps its log in memory only",
    ]


@pytest.mark.parametrize("nodes", [NODES, None], ids=["command", "page"])
def test_stopped_and_slow_nodes_are_reported(nodes):
    slow = "node 2 has a slow disk", "node 2 took 1.00 s to execute Sort"
    peers = FOLLOWERS[0], msgspec.structs.replace(FOLLOWERS[1], linked=False)
    leader = status(
        2, "leader", peers=peers, why=slow[0], slow=slow, reasons=((slow[1], Reason.FINISHED_CALL),)
    )
    assert diagnose(HEALTHY | {2: leader, 3: REFUSED}, nodes) == [
        "node 3: connection refused",
        slow[0],
        "the cluster cannot lose another voter: start node 3 at 10.0.0.3:7000, or check the network",
    ]


def test_frozen_voter_is_reported_as_a_loss():
    peers = FOLLOWERS[0], msgspec.structs.replace(FOLLOWERS[1], overdue=True)
    found = HEALTHY | {2: status(2, "leader", peers=peers)}
    assert diagnose(found) == [], "a node that answers this host has only been late"
    assert diagnose(found | {3: Unavailable("did not answer in time")}) == [
        "node 3: did not answer in time",
        "the cluster cannot lose another voter: restart node 3 at 10.0.0.3:7000, or check the network",
    ]


@pytest.mark.parametrize(
    ("roles", "removed", "spare", "remedy"),
    [
        ("", (2, 3), 0, None),
        ("voter", (), 0, None),
        ("voter", (3,), 0, None),
        ("voter learner", (), 0, "run `totora members promote 3`"),
        ("voter joining!", (), 0, "start node 3 with --join"),
        ("voter voter learner", (9,), 1, None),
        ("voter leaving joining!", (), 1, None),
        ("voter leaving! joining", (), 0, None),
        ("voter voter voter", (), 1, None),
        ("voter voter voter voter", (), 2, None),
        ("voter voter voter voter!", (), 1, None),
    ],
)
def test_margin_and_unfinished_replacement(roles, removed, spare, remedy):
    """The leader cannot reach a peer with an exclamation mark."""
    peers = tuple(
        PeerStatus(id=id, address="a:1", linked="!" not in role, member=role.rstrip("!"))
        for id, role in enumerate(roles.split(), 2)
    )
    found = {1: status(1, "leader", peers=peers, removed=removed)}
    assert describe_margins(found)[0] == MARGINS[spare]
    assert [remedy in each for each in diagnose(found)] == ([True] if remedy else [])


@pytest.mark.parametrize("size", [1, 3, 4, 5])
def test_only_voters_that_can_answer_count_for_the_margin(size):
    for conditions in product(("well", "halted", "stopped"), repeat=size):
        if conditions[0] == "stopped":  # Node 1 leads.
            continue
        peers = tuple(
            PeerStatus(id=id, address="a:1", linked=each != "stopped")
            for id, each in enumerate(conditions[1:], 2)
        )
        found = dict.fromkeys(range(1, size + 1), REFUSED)
        for id, each in enumerate(conditions, 1):
            if each != "stopped":
                role = {"role": "leader", "peers": peers} if id == 1 else {}
                found[id] = status(
                    id, unusable="it cannot repeat entry 7" * (each == "halted") or None, **role
                )
        spare = conditions.count("well") - (size // 2 + 1)
        expected = MARGINS[spare] if spare >= 0 else "no majority is known to work"
        assert describe_margins(found)[0].startswith(expected), conditions
        names_stopped = any(": start node" in line for line in diagnose(found))
        assert names_stopped == (0 < conditions.count("stopped") < size / 2), conditions


def test_only_the_leader_vouches_for_a_voter_that_has_not_answered():
    """The connections to frozen nodes stay open."""
    follower = status(2, leader=1, peers=FOLLOWERS)
    assert (
        describe_margins({1: REFUSED, 2: follower, 3: status(3, last_index=1, commit_index=1)})[0]
        == MARGINS[0]
    )
    assert describe_margins({1: REFUSED, 2: follower, 3: REFUSED})[0].startswith("no majority is known")
    assert describe_margins({2: follower})[0].endswith("list all nodes")


def test_two_voters_are_a_problem_while_a_third_node_is_listed():
    leader = status(1, "leader", peers=(PeerStatus(id=2, address="a:1", linked=True),), removed=(3,))
    found = {1: leader, 2: status(2)}
    assert diagnose(found, {id: NODES[id] for id in found}) == []
    assert "start node 3 with --join" in " ".join(diagnose(found | {3: Unavailable("refused")}, NODES))


def test_longest_history_is_shown():
    found = HEALTHY | {id: status(id, history_index=3_000 // id, history_time_s=60.5) for id in (1, 3)}
    assert describe_margins(found)[1] == "the history reaches back to entry 1,000 (1970-01-01T00:01:01Z)"


# -- the table


def test_piped_output_is_one_table() -> None:
    assert lines(HEALTHY | {1: REFUSED}) == [
        "node  address                      role         term        last      commit     applied",
        "1     127.0.0.1:7001               unreachable",
        "2     127.0.0.1:7002               leader          7  12,345,678  12,345,677  12,345,676",
        "3     node-three.example.org:7003  follower        7  12,345,678  12,345,677  12,345,676",
        "",
        "the cluster survives 1 more failure",
        "node 1: connection refused",
    ]


@pytest.mark.parametrize("width", [40, 60, 80, 100, 200])
@pytest.mark.parametrize("found", [HEALTHY, LEADERLESS])
def test_table_fits_terminal(found: dict[int, NodeStatus | RaftError], width: int) -> None:
    shown = lines(found, width)
    assert max(map(len, shown)) <= width
    header = shown[0].split()
    assert header[0] == "node"
    assert {"role", "term", "commit"} <= set(header)
    for line in shown[1:4]:
        assert line.count("12,345,677") == ("unreachable" not in line)
    assert ("address" in header) == (width >= 100)


def test_remark_is_wrapped_between_words() -> None:
    wrapped = lines(LEADERLESS, 40)
    assert " ".join(line.strip() for line in wrapped[wrapped.index("") + 1 :]) == " ".join(
        describe_margins(LEADERLESS) + diagnose(LEADERLESS, NODES)
    )


def test_colour_is_optional() -> None:
    colourful = report(LEADERLESS, NODES, width=80, colorful=True)
    assert any("\x1b[31m" in line for line in colourful), "unreachable"
    assert not any("\x1b" in line for line in lines(LEADERLESS, 80))


def test_control_characters_are_neutralized() -> None:
    evil: dict[int, NodeStatus | RaftError] = {1: status(1, why="\x1b[2J"), 2: Unavailable("a\nb")}
    shown = lines(evil)
    assert "node 1: \\x1b[2J" in shown
    assert "node 2: a\\nb" in shown
