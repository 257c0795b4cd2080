"""Damaged requests never raise an error within the state machine, and replicas stay equal."""

import random

import pytest

from tests.etcd.recorded import encoded_request, recorded
from tests.etcd.recorded.requests import restored, state
from tests.machinery.marks import marked
from totora.errors import NotYet
from totora.etcd.store import Answer, Store
from totora.etcd.store.store import COMMANDS, QUERIES

pytestmark = pytest.mark.slow

ENABLE = "auth_enable"
"""Not used, because all later requests would need a user."""

REQUESTS = [encoded_request(request) for request in recorded(1)]


def damaged(rng: random.Random) -> bytes:
    """A recorded request with up to three random changes."""
    data = bytearray(rng.choice(REQUESTS))
    for _ in range(rng.randrange(4)):
        at = rng.randrange(len(data) + 1)
        match rng.randrange(4):
            case 0:
                data[at : at + 1] = bytes([rng.randrange(256)])
            case 1:
                del data[at : at + rng.randrange(4)]
            case 2:
                data[at:at] = bytes(rng.choice((0, 1, 10, 128, 255)) for _ in range(rng.randrange(6)))
            case _:
                data += rng.choice(REQUESTS)
    return bytes(data)


@pytest.mark.parametrize("seed", marked(range(6), release_from=2))
def test_damaged_requests_get_an_answer(seed: int) -> None:
    rng, store, replica, codes = random.Random(seed), Store(), Store(), set[int]()
    for number in range(2_000):
        method, request = rng.choice([*COMMANDS, *QUERIES]), damaged(rng)
        if method in COMMANDS and method != ENABLE:
            answer = store.as_user.direct("", 0, method, request)
            assert answer == replica.as_user.direct("", 0, method, request)
            codes.add(answer.code)
        elif method in QUERIES:
            try:
                assert isinstance(store.read_as_user.direct("", 0, method, request), Answer)
            except NotYet:
                assert method == "watch"
        if number % 100 == 0:
            store.pass_time(number * 1_000_000_000)
            replica.pass_time(number * 1_000_000_000)
            replica = restored(replica)
    assert state(store) == state(replica)
    assert {0, 3, 5, 9, 11, 13} <= codes
