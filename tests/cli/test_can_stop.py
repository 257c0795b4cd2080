"""`totora status --can-stop`: when the other voters can carry the cluster."""

import pytest
from msgspec.structs import replace

from tests.cli.statuses import status
from totora import PeerStatus, Unavailable
from totora.cli.support.stopping import why_not_stop
from totora.raft.client.diagnosis import diagnose

COMMIT_INDEX = 50
DOWN = Unavailable("connection refused")
BROKEN = {"program_problem": "its command has failed"}
FOREIGN = {"has_foreign_values": True}
SLOW = {"program_problem": "its command is overloaded", "program_is_slow": True}


def cluster(changes, *, size=3, roles=None, cut=()):
    """Node 2 leads. changes: other fields of a node, the error in place of its status, or None if it is not asked."""
    roles = dict.fromkeys(range(1, size + 1), "voter") | (roles or {})
    found = {}
    for id, role in roles.items():
        peers = tuple(
            PeerStatus(id=other, address="", linked={id, other} != set(cut), member=roles[other])
            for other in roles
            if other != id
        )
        healthy = replace(
            status(id, "leader" if id == 2 else "follower", COMMIT_INDEX), peers=peers, member=role
        )
        if (change := changes.get(id, {})) is not None:
            found[id] = replace(healthy, **change) if isinstance(change, dict) else change
    return found


@pytest.mark.parametrize(
    ("id", "found"),
    [
        pytest.param(1, cluster({}), id="follower"),
        pytest.param(2, cluster({}), id="leader"),
        pytest.param(1, cluster({1: DOWN}), id="is down itself"),
        pytest.param(1, cluster({1: BROKEN}), id="has the broken release"),
        pytest.param(1, cluster({1: BROKEN, 2: BROKEN, 3: BROKEN}), id="all have it"),
        pytest.param(1, cluster({1: SLOW, 2: SLOW, 3: SLOW}), id="all hang"),
        pytest.param(1, cluster({3: DOWN}, size=5), id="three of five remain"),
        pytest.param(4, cluster({3: DOWN}, roles={4: "learner"}), id="learner"),
        pytest.param(2, cluster({3: FOREIGN}), id="another has the original rows"),
        pytest.param(1, cluster({1: FOREIGN, 3: FOREIGN}), id="has other values itself"),
        pytest.param(1, cluster({1: FOREIGN, 2: FOREIGN, 3: FOREIGN}), id="none has the original rows"),
        pytest.param(1, cluster({1: DOWN, 2: FOREIGN, 3: FOREIGN}), id="the last original is down"),
        pytest.param(1, cluster({1: {"quarantined": True}, 2: FOREIGN, 3: FOREIGN}), id="or is wrong"),
    ],
)
def test_node_can_stop(id, found):
    assert why_not_stop(id, found, COMMIT_INDEX) is None


@pytest.mark.slow
@pytest.mark.parametrize(
    ("id", "found", "words"),
    [
        (1, cluster({3: DOWN}), "node 3: connection refused"),
        (1, cluster({3: DOWN}, roles={4: "learner"}), "1 of the 2 voters"),
        (1, cluster({3: DOWN, 4: DOWN}, size=5), "2 of the 3 voters"),
        pytest.param(1, cluster({1: DOWN, 3: DOWN}), "1 of the 2 voters", id="a silent node may still vote"),
        (1, cluster({}, size=2), "1 of the 2 voters"),
        (1, cluster({2: DOWN}), "no leader"),
        (1, cluster({3: None}), "node 3 is not in --nodes"),
        (1, cluster({3: {"id": 1}}), "another node answers"),
        (1, cluster({3: {"leader": None}}), "does not follow node 2"),
        (1, cluster({3: {"applied_index": COMMIT_INDEX - 1}}), "1 entry behind"),
        (1, cluster({3: {"durable_index": COMMIT_INDEX - 2}}), "2 entries behind"),
        (1, cluster({3: {"quarantined": True, "diverged": "it differs"}}), "node 3: it differs"),
        (1, cluster({3: {"unusable": "it lacks a table"}}), "it lacks a table"),
        (1, cluster({3: BROKEN}), "node 3: its command has failed"),
        (1, cluster({1: SLOW, 3: BROKEN}), "node 3: its command has failed"),
        (1, cluster({3: SLOW}), "node 3: its command is overloaded"),
        (1, cluster({3: {"stopping": "it is stopping"}}), "node 3: it is stopping"),
        (1, cluster({1: BROKEN, 3: {"stopping": "it is stopping"}}), "node 3: it is stopping"),
        (1, cluster({3: {"directory_lost": True}}), "node 3: its data directory was deleted"),
        (1, cluster({1: {"directory_lost": True}}), "a stop destroys its data"),
        (2, cluster({}, cut=(1, 3)), "not connected to each other"),
        (1, cluster({}, roles={4: "joining"}), "the voters are changing"),
        (2, cluster({1: FOREIGN, 3: FOREIGN}), "--id 1 --from 2` and `totora repair --id 3 --from 2`"),
        (2, cluster({1: FOREIGN | BROKEN, 3: FOREIGN}), "original rows"),
        (2, cluster({1: FOREIGN, 3: FOREIGN}, roles={4: "learner"}), "original rows"),
        (2, cluster({1: FOREIGN, 3: FOREIGN, 4: FOREIGN, 5: {"applied_index": 1}}, size=5), "original rows"),
        (4, cluster({1: FOREIGN, 2: FOREIGN, 3: FOREIGN}, roles={4: "learner"}), "the leader is verifying"),
        (9, cluster({}), "node 9 is not a member"),
    ],
)
def test_node_is_needed(id, found, words):
    assert words in why_not_stop(id, found, COMMIT_INDEX).text


def test_followers_that_cannot_reach_each_other_are_a_problem():
    assert diagnose(cluster({}, cut=(1, 3))) == [
        "nodes 1 and 3 are not connected: check the network between them"
    ]
