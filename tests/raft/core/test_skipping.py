"""Tests of the indexes that a log skips after a restore."""

import pytest

from totora.errors import Compacted
from totora.raft.core.batch import Batch, Kind
from totora.raft.core.skipping import FAR, beyond_the_log, require_reached, resume_index, skip, skips_to

DECEMBER_2027_NS = 1_827_619_200_000_000_000


def test_log_can_skip_indexes() -> None:
    """The distance depends on the time, which is later in each restored cluster. If the clock is wrong, the distance is fixed."""
    assert (
        resume_index(100, DECEMBER_2027_NS) > resume_index(100, DECEMBER_2027_NS - 1_000_000_000) > 100 + FAR
    )
    assert resume_index(100, 0) == 100 + FAR


@pytest.mark.parametrize("missing", [2, 3, (1 << 32) - 1, 1 << 32, (1 << 32) + 1])
def test_batches_fill_the_gap(missing: int) -> None:
    """Each batch covers at least two indexes, so that it differs from an ordinary entry."""
    batches = skip(3, 10, 10 + missing, 0, 0)
    assert [batch.first_index for batch in batches] == [10, *(batch.last_index + 1 for batch in batches[:-1])]
    assert batches[-1].last_index == 10 + missing - 1
    assert all(batch.count > 1 and skips_to(batch) == 10 + missing for batch in batches)


def test_skipped_index_belongs_to_other_history() -> None:
    batches = skip(3, 10, 1_000, 0, 0)
    with pytest.raises(Compacted, match="from 1,000") as raised:
        require_reached(batches, 500)
    assert raised.value.first_index == 1_000
    require_reached(batches, 1_000)
    require_reached([], 500)
    assert skips_to(Batch.build(Kind.NOOP, 3, 1_000, 1, b"")) is None


@pytest.mark.parametrize(("position", "first_index"), [(102, 1), (100 + FAR, 1), (101 + FAR, 101)])
def test_position_beyond_the_log_names_where_to_continue(position: int, first_index: int) -> None:
    """A reader of a deleted log begins again. One from before a restore continues after the end."""
    assert beyond_the_log(position, 100).first_index == first_index
