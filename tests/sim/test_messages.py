"""The errors of a simulated run name their real cause, and only once."""

import time
import warnings

import pytest

from totora import Unavailable
from totora.sim import Cluster, NondeterminismError

pytestmark = pytest.mark.slow


class Echo:
    def apply(self, name: str) -> str:
        return name

    def query(self, _: None) -> None:
        pass


@pytest.mark.parametrize("at", [1, 2, 3])
def test_query_with_a_timeout_of_zero_does_not_blame_the_leader(at):
    with Cluster(3, machine=Echo) as cluster:
        cluster.start().apply("a")
        with pytest.raises(Unavailable, match="pass a larger timeout_s"):
            cluster.call(lambda node: node.query(None, timeout_s=0), at=at)


def run(machine):
    with Cluster(1, machine=machine) as cluster:
        cluster.start().apply("a")
        cluster.advance(1).apply("b")


def test_clock_in_pass_time_is_reported_once_with_its_remedy():
    class Expiring(Echo):
        def pass_time(self, age_ns):
            self.now = time.time()

        def next_deadline(self):
            return None

    with (
        warnings.catch_warnings(record=True, action="always") as caught,
        pytest.raises(NondeterminismError) as raised,
    ):
        run(Expiring)
    assert "pass_time of a state machine" in raised.value.instead
    assert "expiry is broken" not in str([*map(str, caught), *getattr(raised.value, "__notes__", ())])
