"""The memory that a store needs."""

import tracemalloc

import pytest

from tests.etcd.recorded.requests import put
from totora.etcd.store import Store

pytestmark = pytest.mark.slow

KEYS, VALUE_BYTES = 20_000, 1_024


def test_store_needs_at_most_twice_the_size_of_its_keys_and_values() -> None:
    tracemalloc.start()
    try:
        store = Store()
        for number in range(KEYS):
            put(store, b"/registry/pods/default/%d" % number, bytes(VALUE_BYTES))
        used_bytes, _ = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert KEYS * VALUE_BYTES < store.size_bytes < used_bytes < 2 * KEYS * VALUE_BYTES
