"""A machine that has restored a snapshot executes commands, which shows whether they depend on the order of a dictionary."""

import pytest
from msgspec.json import decode, encode

from totora import CommandFailed
from totora.machines import Buckets
from totora.sim import Cluster, Divergence

pytestmark = pytest.mark.slow

REORDERED = r"restore\(\) changes the order of \.jobs\. "


class Queue:
    """Adds a job for each name, and hands out the oldest one for "take"."""

    def __init__(self):
        self.jobs, self.taken = {}, []

    def apply(self, name: str):
        if name == "take":
            return self.take()
        self.jobs[name] = 0
        return None

    def take(self):
        del self.jobs[name := next(iter(self.jobs))]
        return name

    def query(self, _: None) -> int:
        return len(self.jobs)

    def snapshot(self):
        return [encode([self.jobs, self.taken])]

    def restore(self, parts):
        self.jobs, self.taken = decode(next(parts))


class Sorted(Queue):
    def snapshot(self):
        return [encode([self.jobs, self.taken], order="sorted")]


class ThroughBuckets(Queue):
    def snapshot(self):
        return [encode([dict(Buckets(self.jobs.items())), self.taken])]


class Silent(Sorted):
    """Only its state shows which job was taken."""

    def take(self):
        self.taken.append(super().take())


class Lowest(Sorted):
    def take(self):
        del self.jobs[name := min(self.jobs)]
        return name


class Listing(Sorted):
    def take(self):
        return list(self.jobs)


class Refusing(Sorted):
    def take(self):
        raise ValueError(f"no job among {list(self.jobs)}")


def play(machine, count=3, at=1):
    with Cluster(3, machine=machine) as cluster:
        cluster.start().leader()
        cluster.call(lambda node: node.transfer(at))
        # The first half of the jobs is sorted, so only a restore near the end changes their order.
        for number in (*range(count // 2 + 1, count + 1), *range(count // 2)):
            cluster.apply(f"job-{number:02}")
        cluster.apply("take")
        cluster.settle()


@pytest.mark.parametrize("at", [1, 3])
@pytest.mark.parametrize("count", [3, 23, 64])
@pytest.mark.parametrize("machine", [Sorted, Silent])
def test_command_that_depends_on_a_lost_order_is_reported(machine, count, at):
    with pytest.raises(Divergence, match=REORDERED) as raised:
        play(machine, count, at)
    assert str(raised.value).index("restore()") < str(raised.value).index("no clock")


def test_order_of_buckets_is_reported():
    with pytest.raises(Divergence, match=f"{REORDERED}.*Buckets"):
        play(ThroughBuckets, 12)


@pytest.mark.parametrize("at", [1, 3])
@pytest.mark.parametrize("machine", [Queue, Lowest, Listing])
def test_machine_that_real_nodes_accept_passes(machine, at):
    play(machine, at=at)


def test_text_of_an_error_may_show_the_order():
    with Cluster(3, machine=Refusing) as cluster:
        cluster.start().apply("b")
        cluster.apply("a")
        with pytest.raises(CommandFailed):
            cluster.apply("take")
        cluster.settle()


def test_replicas_that_have_restored_nothing_must_agree_in_the_order_of_lists():
    class Unsteady(Sorted):
        calls = 0

        def take(self):
            Unsteady.calls += 1
            return list(self.jobs)[:: (-1) ** Unsteady.calls]

    with pytest.raises(Divergence, match=r"nodes [12] and [12] come to different results"):
        play(Unsteady, at=3)


def test_long_run_restores_seldom():
    restored = []

    class Counted(Queue):
        def restore(self, parts):
            super().restore(parts)
            restored.append(self)

    async def fill(node):
        for call in [node.apply(f"job-{number % 9}") for number in range(1_100)]:
            await call

    with Cluster(3, machine=Counted) as cluster:
        cluster.start().call(fill)
        cluster.settle()
        # There is one restore after each of the first 32 commands, and after 64, 128, ... 1,024.
        assert [restored.count(cluster.machine(id)) for id in cluster.ids] == [0, 0, 32 + 5]
