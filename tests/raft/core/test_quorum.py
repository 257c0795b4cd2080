"""Tests of configurations and of majorities of one or two sets of voters, compared with a direct implementation
of the definition.
"""

import itertools
import subprocess
import sys

import pytest
from hypothesis import given
from hypothesis import strategies as st

from totora.errors import ProtocolError
from totora.raft.core.configuration import Configuration, Member
from totora.raft.core.quorum import committed_index, has_quorum

IDS = range(1, 8)

sets = st.frozensets(st.sampled_from(IDS), min_size=1)
indexes = st.dictionaries(st.sampled_from(IDS), st.integers(0, 9))


def configuration(voters: frozenset[int], voters_old: frozenset[int] = frozenset()) -> Configuration:
    return Configuration(tuple(Member(id, "h", id) for id in IDS), voters, voters_old)


def agree(voters: frozenset[int], agreeing: set[int]) -> bool:
    """Return whether more than half of the voters agree."""
    return not voters or len(voters & agreeing) > len(voters - agreeing)


@given(sets, st.sets(st.sampled_from(IDS)))
def test_quorum_is_more_than_half(voters: frozenset[int], agreeing: set[int]) -> None:
    """There is one set of voters. Other servers that agree do not count."""
    assert has_quorum(configuration(voters), agreeing.__contains__) == agree(voters, agreeing)


@given(sets, sets, st.sets(st.sampled_from(IDS)))
def test_joint_quorum_needs_both_majorities(
    voters: frozenset[int], voters_old: frozenset[int], agreeing: set[int]
) -> None:
    """Joint consensus (section 6) needs separate majorities of the old and the new voters."""
    both = agree(voters, agreeing) and agree(voters_old, agreeing)
    assert has_quorum(configuration(voters, voters_old), agreeing.__contains__) == both


@given(sets, st.one_of(st.just(frozenset[int]()), sets), indexes)
def test_committed_index_is_the_highest_that_a_quorum_holds(
    voters: frozenset[int], voters_old: frozenset[int], match_index: dict[int, int]
) -> None:
    """It is the highest N for which a quorum has match_index >= N. A missing server counts as 0."""
    among = configuration(voters, voters_old)

    def held(n: int) -> bool:
        return has_quorum(among, lambda id: match_index.get(id, 0) >= n)

    highest = max(n for n in range(11) if held(n))
    assert committed_index(among, match_index) == highest


def test_learners_do_not_commit() -> None:
    assert committed_index(configuration(frozenset({1, 2, 3})), dict.fromkeys((1, 4, 5, 6, 7), 9)) == 0


@given(sets, st.one_of(st.just(frozenset[int]()), sets))
def test_quorums_intersect(voters: frozenset[int], voters_old: frozenset[int]) -> None:
    """Safety depends on this: two disjoint sets of servers are never both a quorum."""
    among = configuration(voters, voters_old)
    everyone = voters | voters_old
    for size in range(len(everyone) + 1):
        for some in itertools.combinations(sorted(everyone), size):
            others = everyone - set(some)
            assert not (has_quorum(among, set(some).__contains__) and has_quorum(among, others.__contains__))


@pytest.mark.parametrize(
    ("members", "voters", "voters_old"),
    [
        ((), frozenset({1}), frozenset()),
        ((1, 2), frozenset(), frozenset()),
        ((1, 1), frozenset({1}), frozenset()),
        ((1, 2), frozenset({3}), frozenset()),
        ((1, 2), frozenset({1}), frozenset({3})),
    ],
)
def test_configuration_holds_its_voters(
    members: tuple[int, ...], voters: frozenset[int], voters_old: frozenset[int]
) -> None:
    """The members are distinct, there is at least one voter, and every voter is a member."""
    with pytest.raises(ValueError, match="voters"):
        Configuration(tuple(Member(id, "h", id) for id in members), voters, voters_old)


def test_member_lookup() -> None:
    """The methods return its entry, whether it votes (in either set), and a configuration with new data about it."""
    among = configuration(frozenset({1, 2}), frozenset({2, 3}))
    assert among.member(2) == Member(2, "h", 2)
    assert among.member(99) is None
    assert [among.is_voter(id) for id in (1, 2, 3, 4)] == [True, True, True, False]
    learned = among.with_member(Member(2, "h", 2, b"store"))
    assert learned.member(2) == Member(2, "h", 2, b"store")
    assert learned.member(1) == among.member(1)
    assert Member(2, "host", 99).address == ("host", 99)


@given(sets, st.one_of(st.just(frozenset[int]()), sets))
def test_configuration_round_trip(voters: frozenset[int], voters_old: frozenset[int]) -> None:
    """Equal configurations also have equal bytes, whatever the order in which their sets were built."""
    one = configuration(voters, voters_old)
    other = configuration(frozenset(sorted(voters, reverse=True)), frozenset(sorted(voters_old)))
    assert Configuration.decode(one.encode()) == one
    assert one.encode() == other.encode()


def test_sets_that_collide_are_encoded_in_the_same_order() -> None:
    """The numbers 1, 9, 17 and so on collide in a small set, so its order depends on insertion. The encoding does not."""
    members = tuple(Member(id, "h", id) for id in (1, 9, 17, 25))
    orders = {
        tuple(frozenset(order)): Configuration(members, frozenset(order)).encode()
        for order in itertools.permutations((1, 9, 17, 25))
    }
    assert len(orders) > 1, "the sets did not differ: the test shows nothing"
    assert len(set(orders.values())) == 1


def test_encoding_is_independent_of_hash_seed() -> None:
    """The test uses other processes with other values of PYTHONHASHSEED."""
    code = (
        "from totora.raft.core.configuration import *;"
        "print(Configuration(tuple(Member(i, 'h', i, b's') for i in (3, 99, 17, 4, 12)),"
        "frozenset((3, 99, 17)), frozenset((17, 4, 12)), b'c').encode().hex())"
    )
    outputs = {
        subprocess.run(
            [sys.executable, "-c", code],
            env={"PYTHONHASHSEED": seed, "PYTHONPATH": ":".join(filter(None, sys.path))},
            capture_output=True,
            text=True,
            check=True,
        ).stdout
        for seed in ("0", "1", "4711")
    }
    assert len(outputs) == 1


@pytest.mark.parametrize("data", [b"", b"\xc0", b"\x90", b"\x92\x90\x90", b"\xff" * 20])
def test_invalid_configuration_is_an_error(data: bytes) -> None:
    """This includes a configuration without voters, which is well-formed but invalid."""
    with pytest.raises(ProtocolError, match="configuration"):
        Configuration.decode(data)
