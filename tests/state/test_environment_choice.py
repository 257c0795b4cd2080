"""Which Python and SQLite a leader puts in force. The environment `OLD` is in force in each case."""

import pytest

from totora.raft.core.configuration import Configuration, Member
from totora.raft.core.environments import ANY
from totora.state.replica.judging.environment_choice import Voter, choose_environment

OLD, NEW, THIRD, FALLBACK = 10, 11, 12, 13
THREE = Configuration(tuple(Member(id, "127.0.0.1", 7000 + id) for id in (1, 2, 3)), frozenset({1, 2, 3}))


def current(environment):
    return Voter(environment, is_serving=True, is_current=True)


def lagging(environment):
    return Voter(environment, is_serving=True, is_current=False)


def stopped(environment):
    return Voter(environment, is_serving=False, is_current=True)


@pytest.mark.parametrize(
    ("voters", "expected"),
    [
        pytest.param([current(NEW), current(OLD), current(OLD)], OLD, id="first host upgraded"),
        pytest.param([current(NEW), current(NEW), current(OLD)], NEW, id="second host upgraded"),
        pytest.param([current(NEW), lagging(NEW), current(OLD)], OLD, id="it has missed commands"),
        pytest.param([current(NEW), stopped(NEW), current(OLD)], OLD, id="it waits"),
        pytest.param([current(NEW), current(OLD)], OLD, id="one voter has never reported"),
        pytest.param([lagging(NEW), lagging(NEW), stopped(OLD)], NEW, id="last old host gone"),
        pytest.param([current(NEW), stopped(NEW), stopped(OLD)], FALLBACK, id="no majority serves"),
        pytest.param([current(NEW), current(THIRD), current(OLD)], ANY, id="three environments"),
    ],
)
def test_choice(voters, expected):
    assert choose_environment(OLD, FALLBACK, dict(enumerate(voters, 1)), THREE) == expected
