"""The nodes that the command of `totora run` gets."""

import pytest

from totora import Membership, MemberStatus
from totora.cli.supervision.server_start import addresses_for_clients


@pytest.mark.parametrize(
    ("members", "listed", "expected"),
    [
        pytest.param({1: "a", 2: "b"}, {}, {1: "a", 2: "b"}, id="discovered"),
        pytest.param({1: "a", 2: "b"}, {2: "b"}, {1: "a", 2: "b"}, id="joined"),
        pytest.param({1: "a"}, {1: "a", 2: "b"}, {1: "a", 2: "b"}, id="not added yet"),
        pytest.param({1: "a", 2: "b"}, {1: "c"}, {1: "c", 2: "b"}, id="moved"),
        pytest.param({1: "a", 2: "b"}, {1: "b", 2: "a"}, {1: "b", 2: "a"}, id="swapped"),
        pytest.param({1: "a", 3: "b"}, {1: "a", 2: "b"}, {1: "a", 3: "b"}, id="replaced on its host"),
        pytest.param({1: "127.1", 2: "127.0.0.010"}, {}, {1: "127.1", 2: "127.0.0.8"}, id="unusual numbers"),
    ],
)
def test_clients_get_all_members_and_no_address_twice(members, listed, expected):
    statuses = tuple(MemberStatus(id=id, host=host, port=1, role="voter") for id, host in members.items())
    found = addresses_for_clients(
        Membership(version=1, members=statuses), {id: (host, 1) for id, host in listed.items()}
    )
    assert found == {id: (host, 1) for id, host in expected.items()}
