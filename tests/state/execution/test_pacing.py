"""A leader appends the pieces of much data in small steps, which wait for commits."""

from functools import partial

import pytest

from tests.raft.session.cluster import Cluster
from totora import Settings
from totora.raft.core.batch import HEADER_BYTES
from totora.raft.core.events import EffectsProposed
from totora.state.execution import pacing
from totora.state.execution.pieces import split

ALL_PIECES = partial(split, b"".join(bytes([number]) * 999 for number in range(7)), 1_000)


@pytest.fixture
def cluster():
    cluster = Cluster()
    cluster.elect(1)
    cluster.settle()
    return cluster


@pytest.fixture
def pieces(cluster, monkeypatch):
    monkeypatch.setattr(pacing, "STEP_BYTES", 2_000)
    monkeypatch.setattr(pacing, "UNCOMMITTED_BYTES", 3_000)
    return pacing.Pieces(cluster.engine(1), Settings(), ALL_PIECES)


def append_step(cluster, pieces):
    """Returns the numbers of its pieces."""
    engine, taken = cluster.engine(1), pieces.take()
    state = engine.raft.state
    basis = state.current_term, state.log.summary.machine_version, state.log.summary.rules
    engine.append(EffectsProposed(basis, pieces.after, taken, []))
    engine.flush()
    pieces.after = state.log.last_index
    return [piece[-1] for piece in taken]


def test_each_step_has_a_few_pieces_in_their_order(cluster, pieces):
    assert [append_step(cluster, pieces) for _ in range(4)] == [[0, 1], [2, 3], [4, 5], [6]]


def test_only_further_pieces_wait_for_a_commit(cluster, pieces):
    for must_wait in False, True:
        append_step(cluster, pieces)
        assert pieces.must_wait == must_wait
    assert not pacing.Pieces(cluster.engine(1), Settings(), ALL_PIECES).must_wait
    cluster.settle()
    assert not pieces.must_wait


def test_pieces_begin_again_after_another_entry(cluster, pieces):
    append_step(cluster, pieces)
    cluster.append(1, b"other")
    cluster.settle()
    assert [append_step(cluster, pieces) for _ in range(2)] == [[0, 1], [2, 3]]


def test_piece_fits_into_a_small_batch():
    small = Settings(batch_max_bytes=4_096, entry_max_bytes=4_096)
    assert 0 < pacing.piece_bytes_for(small) < small.batch_limit_bytes - HEADER_BYTES
    assert pacing.piece_bytes_for(Settings()) == pacing.PIECE_BYTES
