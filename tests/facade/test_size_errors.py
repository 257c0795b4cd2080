"""The errors for values that are so large that their size is not counted to the end."""

import pytest

from totora import EntryTooLarge
from totora.raft.api.appends import copied_entries
from totora.schema.sizes import ENCODED_BYTES_MAX, checked_size


def test_size_of_a_huge_entry_is_a_lower_bound():
    with pytest.raises(EntryTooLarge, match=r"^an entry of at least [\d,]+ bytes exceeds the limit of"):
        checked_size("x" * ENCODED_BYTES_MAX)


def test_size_of_a_huge_request_is_a_lower_bound():
    entry = "x" * 500_000
    with pytest.raises(EntryTooLarge, match=r"^a request of at least [\d,]+ bytes exceeds the limit of"):
        copied_entries([entry] * (ENCODED_BYTES_MAX // len(entry) + 1))
