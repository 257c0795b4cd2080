"""Tests that nodes detect a state machine that differs from the leader's, and report no other differences."""

from collections.abc import Iterable

import msgspec
import pytest

from totora import CommandFailed
from totora.raft.core.batch import Batch, Kind, join_payloads
from totora.raft.wire.results import encode_with_digests
from totora.state.apply.checksum_entries import (
    KEPT_MAX,
    ChecksumEntry,
    Digests,
    checksum_entry_in,
    differing_names,
    pack,
)


def difference(leader, follower):
    return follower.compare(ChecksumEntry(leader.first_index, bytes(leader))).wrong_index or None


def digests_of(outcomes: Iterable[object]) -> bytes:
    return encode_with_digests(list(outcomes))[1]


def test_equal_outcomes_have_equal_digests() -> None:
    """This includes errors, values that cannot be encoded, and sets, whose order differs between processes."""

    class Odd:
        pass

    outcomes = [1, None, {"b": 1, "a": {"x"}}, CommandFailed(3, KeyError("x")), Odd(), [Odd()], "text"]
    one, other = Digests(), Digests()
    one.applied(5, digests_of(outcomes))
    other.applied(5, digests_of([*outcomes[:3], CommandFailed(3, KeyError("y")), Odd(), [Odd()], "text"]))
    assert difference(one, other) is None
    assert len(other) == 0, "what was compared is forgotten"


@pytest.mark.parametrize("is_canonical", [False, True])
@pytest.mark.parametrize("count", [1, 20])
@pytest.mark.parametrize("outcome", [None, 1_000])
def test_result_does_not_depend_on_the_others_in_its_batch(outcome, count, is_canonical):
    results, digests = encode_with_digests([outcome] * count, is_canonical=is_canonical)
    assert (results.count, msgspec.msgpack.decode(results.values)) == (count, [outcome] * count)
    assert digests == encode_with_digests([outcome] * count + ["text"], is_canonical=is_canonical)[1][:-1]


def test_difference_is_located_across_batches_and_gaps() -> None:
    one, other = Digests(), Digests()
    one.applied(2, digests_of([1, 2]))
    one.applied(6, digests_of([3, CommandFailed(7, KeyError("x"))]))
    other.applied(2, digests_of([1, 2]))
    other.applied(6, digests_of([3, CommandFailed(7, IndexError("x"))]))
    other.applied(8, digests_of([9]))
    assert difference(one, other) == 7
    assert len(other) == 1, "what is behind the leader's note waits for the next one"


def test_entries_covered_by_snapshot_are_not_compared() -> None:
    """This node has installed a snapshot, so it has not applied the earlier entries."""
    one, other = Digests(), Digests()
    one.applied(2, digests_of([1, 2, 3, 4, 5, 6]))
    other.applied(2, digests_of([1]))
    other.restart()
    other.applied(6, digests_of([5, 6]))
    assert difference(one, other) is None


def test_memory_is_bounded_and_the_latest_are_kept() -> None:
    one, other = Digests(), Digests()
    starts = range(1, 3 * KEPT_MAX, 1_000)
    for start in starts:
        one.applied(start, digests_of(range(1_000)))
        assert len(one) <= KEPT_MAX
    start = starts[-1]
    other.applied(start, digests_of([*range(999), "wrong"]))
    assert difference(one, other) == start + 999


@pytest.mark.parametrize("payload", [b"", b"\xc1", msgspec.msgpack.encode(("later", 3))])
def test_unknown_note_is_ignored(payload):
    assert checksum_entry_in(Batch.build(Kind.NOOP, 1, 1, 1, join_payloads([payload]))) is None


def test_only_common_checksums_are_compared():
    packed = pack({"a": 1, "b": 2, "c": 3})
    assert differing_names({"a": 1, "b": 5, "d": 4}, packed) == ["b"]
    assert differing_names({"a": 0, "b": 5}, packed[:12]) == ["a"]
