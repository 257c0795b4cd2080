"""Tests of `totora.sim.Cluster`: what a script can do, which errors it gets, and that the same script always
gives the same run.
"""

import asyncio
import itertools
import os
import random
import subprocess
import sys
from collections import deque
from collections.abc import Callable
from datetime import timedelta
from decimal import Decimal
from pathlib import Path
from typing import Any

import pytest

import totora.sim
from tests.machinery import probe
from totora.errors import CommandFailed, NodeStopped, OutcomeUnknown, Unavailable
from totora.raft.core import election
from totora.sim import FAULTS, Cluster, Divergence, ScriptError, Violation
from totora.sim.checks.values import difference, plain
from totora.sim.faults.injector import request
from totora.sim.workloads.key_value import Append, Command, CompareAndSet, Get, KeyValue, Put
from totora.trace.records import Record, Step

ROOT = Path(__file__).parents[2]


def diverges(machine: Callable[[], Any], script: Callable[[Cluster], object], match: str) -> None:
    def whole() -> None:
        with kv(machine) as cluster:
            script(cluster)

    with pytest.raises(Divergence, match=match) as raised:
        whole()
    assert any("last events:" in note for note in raised.value.__notes__)


def kv(machine: Callable[[], Any] = KeyValue, seed: int = 1, size: int = 3) -> Cluster:
    return Cluster(size, seed=seed, machine=machine, entry_type=Command).start()


# -- reproducible runs


def script(seed: int = 7, *, inspect_state: bool = False) -> str:
    """Run a script that uses most methods, and return its log."""

    def see(cluster: Cluster) -> None:
        if inspect_state:
            _ = str(cluster), repr(cluster), [cluster.log(id) for id in cluster.running], cluster.leader
            _ = [cluster.status(id) for id in cluster.running], cluster.check()

    with Cluster(3, seed=seed) as cluster:
        leader = cluster.start().leader()
        cluster.propose("kept", at=leader)
        cluster.partition({leader}, cluster.others(leader))
        see(cluster)
        lost = cluster.spawn(lambda node: node.propose("lost"), at=leader)
        cluster.advance(3)
        see(cluster)
        cluster.propose("new")
        cluster.heal().settle()
        see(cluster)
        assert lost.done
        cluster.kill(2).lose_power(1).restart(2).pause(3).advance(1)
        see(cluster)
        cluster.chaos(5, work=lambda: cluster.propose(f"{cluster.chance.getrandbits(20)}"))
        see(cluster)
        return cluster.trace_sha256


@pytest.mark.slow
def test_script_and_seed_determine_run() -> None:
    assert script() == script()
    assert script(8) != script()


@pytest.mark.slow
def test_inspection_has_no_side_effects() -> None:
    assert script(inspect_state=True) == script()


@pytest.mark.slow
def test_run_is_same_in_other_process() -> None:
    expected = script()
    for hash_seed in ("0", "4711"):
        ended = subprocess.run(
            [sys.executable, "-c", "from tests.sim.test_cluster import script; print(script())"],
            cwd=ROOT,
            env={**os.environ, "PYTHONHASHSEED": hash_seed, "PYTHONPATH": f"{ROOT}:{ROOT / 'src'}"},
            capture_output=True,
            text=True,
            check=True,
        )
        assert ended.stdout.strip() == expected


@pytest.mark.slow
def test_advancing_in_steps_is_equivalent() -> None:
    def run(*parts: float) -> str:
        with Cluster(3, seed=5) as cluster:
            cluster.start()
            for seconds in parts:
                cluster.advance(seconds)
            assert cluster.now == pytest.approx(2, abs=0.01)
            return cluster.trace_sha256

    assert run(2) == run(0.5, 1.5) == run(*[0.01] * 200)


def test_trace_output() -> None:
    records: list[Record] = []
    with Cluster(1, record=records.append) as cluster:
        cluster.start().leader()
    assert any(isinstance(record, Step) and record.role == "leader" for record in records)


# -- scripts


@pytest.mark.slow
def test_isolated_leader_steps_down_with_unknown_outcomes() -> None:
    with Cluster(5, seed=2) as cluster:
        old = cluster.start().leader()
        cluster.partition({old}, cluster.others(old))
        lost = cluster.spawn(lambda node: node.propose("lost", timeout_s=4), at=old)
        assert not lost.done
        assert lost.error is None
        new = cluster.leader()
        assert new != old
        cluster.propose("kept", at=new)
        cluster.expect(lambda: cluster.role(old) != "leader", "it gives way")
        with pytest.raises(OutcomeUnknown):
            lost.result()
        assert isinstance(lost.error, OutcomeUnknown)
        assert cluster.values(old) == []
        cluster.heal().settle()
        assert all(cluster.values(id) == ["kept"] for id in cluster.ids)


def test_partition_groups_unlisted_nodes() -> None:
    with Cluster(5, seed=3) as cluster:
        cluster.start().leader()
        cluster.partition({1, 2})
        assert cluster.leader() in {3, 4, 5}
        assert "cut: 1 x 3, 1 x 4, 1 x 5, 2 x 3, 2 x 4, 2 x 5" in str(cluster)
        cluster.partition({3, 4, 5, 1})
        cluster.expect(lambda: cluster.status(1).leader == cluster.leader(), "node 1 is back")
        assert "cut: 1 x 2, 2 x 3" in str(cluster)


def test_one_way_cut() -> None:
    with Cluster(3, seed=3) as cluster:
        leader = cluster.start().leader()
        other = min(cluster.others(leader))
        cluster.cut(leader, other, one_way=True)
        assert f"cut: {leader} to {other}" in str(cluster)
        cluster.heal().settle()
        assert "cut:" not in str(cluster)


def test_slow_links_cost_time_and_heal() -> None:
    def takes(cluster: Cluster) -> float:
        began = cluster.now
        cluster.propose("x", at=cluster.leader())
        return cluster.now - began

    with Cluster(2, seed=3) as cluster:
        leader = cluster.start().leader()
        fast = takes(cluster)
        cluster.slow(1, 2, delay=0.4)
        assert takes(cluster) > 0.1 > 10 * fast
        cluster.heal().advance(2)
        assert cluster.leader() == leader
        assert takes(cluster) < 0.1


@pytest.mark.slow
def test_restart_preserves_state() -> None:
    with Cluster(3, seed=4) as cluster:
        leader = cluster.start().leader()
        cluster.propose("a", at=leader)
        cluster.kill(leader)
        assert cluster.role(leader) == "down"
        assert cluster.running == cluster.others(leader)
        assert f"{leader}     was killed" in str(cluster)
        cluster.propose("b")
        cluster.restart(leader).settle()
        cluster.lose_power(*cluster.ids, fate="lost")
        assert "lost power" in str(cluster)
        assert cluster.running == set()
        with pytest.raises(Unavailable):
            cluster.propose("nobody runs")
        cluster.start().settle()
        assert cluster.values(1) == cluster.values(2) == cluster.values(3) == ["a", "b"]
        cluster.stop(1)
        assert "was stopped" in str(cluster)
        cluster.restart().settle()
        assert cluster.running == {1, 2, 3}


def test_resumed_node_gets_the_request_of_a_fault() -> None:
    with Cluster(3, seed=4) as cluster:
        leader = cluster.start().leader()
        host = cluster.pause(leader).host(leader)
        request(host, host.running.transfer)
        cluster.resume(leader)
        cluster.expect(lambda: cluster.role(leader) != "leader")


def test_resumed_node_processes_backlog() -> None:
    with Cluster(3, seed=4) as cluster:
        leader = cluster.start().leader()
        paused = min(cluster.others(leader))
        cluster.pause(paused)
        assert "paused" in str(cluster)
        waiting = cluster.spawn(lambda node: node.propose("late"), at=paused)
        with pytest.raises(AssertionError, match=f"node {paused} answers: not within 3 s"):
            waiting.result(within=3)
        cluster.propose("early", at=leader)
        cluster.resume(paused)
        assert waiting.result().value == "late"
        assert cluster.settle().values(paused) == ["early", "late"]


def test_crash_resolves_pending_requests() -> None:
    with Cluster(3, seed=4) as cluster:
        leader = cluster.start().leader()
        asked = cluster.spawn(lambda node: node.propose("x"), at=leader)
        cluster.kill(leader)
        with pytest.raises(OutcomeUnknown, match="went down"):
            asked.result()
        other = cluster.leader()
        cluster.pause(other)
        never = cluster.spawn(lambda node: node.propose("y"), at=other)
        cluster.kill(other)
        with pytest.raises(Unavailable, match="before it received the request"):
            never.result()
        survivor = min(cluster.running)
        stopping = cluster.spawn(lambda node: node.propose("no majority"), at=survivor)
        cluster.stop(survivor)
        with pytest.raises((NodeStopped, OutcomeUnknown)):
            stopping.result()


def test_script_can_call_any_node_method() -> None:
    with Cluster(3, seed=4) as cluster:
        cluster.start()
        both = cluster.call(lambda node: node.append(["a", "b"]), at=3)
        assert [entry.value for entry in both] == ["a", "b"] == cluster.values(cluster.leader())
        assert cluster.log(cluster.leader()) == list(both)


@pytest.mark.slow
def test_evicted_log_is_read_from_disk() -> None:
    with Cluster(1, seed=4) as cluster:
        cluster.start()
        entries = [f"{n} " + "x" * 3_000 for n in range(100)]
        for entry in entries:
            cluster.propose(entry)
        cluster.restart().leader()
        log = probe.raft(cluster.host(1).running).log
        assert log.batches_from(1, 1) is None, "the test is about a log whose beginning is on the disk alone"
        assert cluster.values(1) == entries


# -- state machines


@pytest.mark.slow
def test_apply_query_and_inspect_machine() -> None:
    with kv() as cluster:
        assert cluster.apply(Put("x", 1)) is None
        assert cluster.apply(CompareAndSet("x", 1, 2), at=2) == 1
        assert cluster.query(Get("x"), at=3) == 2
        cluster.settle()
        assert [cluster.machine(id).values for id in cluster.ids] == [{"x": 2}] * 3


@pytest.mark.slow
def test_machine_error_reaches_caller() -> None:
    class Picky(KeyValue):
        def apply(self, command: Command) -> Any:
            if command.key == "":
                raise KeyError("empty")
            return super().apply(command)

    with kv(Picky) as cluster:
        with pytest.raises(CommandFailed, match="empty"):
            cluster.apply(Put("", 1))
        assert cluster.apply(Put("x", 1)) is None
        cluster.settle()


@pytest.mark.slow
def test_divergent_results_are_reported() -> None:
    """The third replica returns a different result, the number of existing machines."""
    born = itertools.count()

    class Numbered(KeyValue):
        def __init__(self) -> None:
            super().__init__()
            self.number = next(born)

        def apply(self, command: Command) -> Any:
            return self.number if command.key == "n" else super().apply(command)

    def script(cluster: Cluster) -> None:
        cluster.apply(Put("x", 0))
        cluster.apply(Put("n", 0))
        cluster.settle()

    diverges(Numbered, script, r"of command 2, Put\(key='n', value=0\): they differ at result: \d and \d: ")


@pytest.mark.slow
def test_divergent_states_are_detected_on_settle() -> None:
    """No command returned the difference, but the state of one machine contains it."""

    class Curious(KeyValue):
        def __init__(self) -> None:
            super().__init__()
            self.asked = 0

        def query(self, query: Get) -> Any:
            self.asked += 1
            return super().query(query)

    def script(cluster: Cluster) -> None:
        cluster.apply(Put("x", 0))
        cluster.query(Get("x"))
        cluster.settle()

    diverges(Curious, script, r"after the same 1 commands .* differ at \.asked: ")


@pytest.mark.slow
def test_divergent_states_are_detected_on_exit() -> None:
    def script(cluster: Cluster) -> None:
        cluster.apply(Put("x", 0))
        cluster.advance(1)
        cluster.machine(2).values["x"] = 5

    diverges(KeyValue, script, r"differ at \.values\['x'\]: 0 and 5")


@pytest.mark.slow
def test_restarted_replica_is_compared_with_earlier_run() -> None:
    """All three replicas agree, but the restarted one computes another result, because its class counts its instances."""
    applied: dict[int, int] = {}

    class Counting(KeyValue):
        def apply(self, command: Command) -> Any:
            super().apply(command)
            applied[id(self)] = applied.get(id(self), 100 * (len(applied) > 2)) + 1
            return applied[id(self)]

    def script(cluster: Cluster) -> None:
        cluster.apply(Put("x", 0))
        cluster.settle()
        cluster.kill(1).start(1).advance(5)

    diverges(Counting, script, "come to different results of command 1, ")


@pytest.mark.slow
def test_divergent_commands_are_reported(monkeypatch: pytest.MonkeyPatch) -> None:
    """Seeded bug: one node applies a command twice."""
    from totora.state.apply.batches import ExecutedBatches

    apply, twice = ExecutedBatches.apply, list[object]()

    def patched(self: Any, payloads: Any) -> None:
        if not (payloads := list(payloads)):
            return
        if len(twice) == 1 and self not in twice:
            self._local.machine.apply(self._local.codec.decode(payloads[0]))
        twice.append(self)
        apply(self, payloads)

    monkeypatch.setattr(ExecutedBatches, "apply", patched)

    def script(cluster: Cluster) -> None:
        for suffix in "ab":
            cluster.apply(Append("x", suffix))
        cluster.settle()

    diverges(KeyValue, script, "executes Append")


class Shape:
    __slots__ = ("kind", "size")

    def __init__(self, size: object) -> None:
        self.size = size


@pytest.mark.parametrize(
    ("one", "other", "where"),
    [
        ({"a": {"b": [1, 2]}}, {"a": {"b": [1, 3]}}, r"['a']['b'][1]: 2 and 3"),
        ({1: "x"}, {"1": "x"}, "['1'], which only one of them has"),
        ({1, 2}, {1, 3}, "{2}, which only one of them has"),
        ([1], [1, 1], "all: [1] and [1, 1]"),
        (Shape(1), Shape(2), ".size: 1 and 2"),
        (Put("x", 1), Put("x", 2), ".value: 1 and 2"),
        (1, True, "all: 1 and True"),
        (b"a", b"b", "all: '61' and '62'"),
        (Put, Get, "all: 'Put' and 'Get'"),
        (Decimal("1.5"), Decimal("2.5"), ".state[0][0]: '1.5' and '2.5'"),
    ],
)
def test_difference_reports_path(one: object, other: object, where: str) -> None:
    assert difference(plain(one), plain(other)) == where


@pytest.mark.parametrize(
    "value",
    [
        {"b", "a", "c"},
        {"x": 1, "y": 2},
        float("nan"),
        Shape([Shape(None)]),
        random.Random(3),
        Decimal("1.5"),
        timedelta(3),
        deque([1, 2]),
        (1, "a", 2.5),
        frozenset([(1, 2)]),
    ],
)
def test_equal_contents_have_no_difference(value: object) -> None:
    import copy

    assert difference(plain(value), plain(copy.deepcopy(value))) is None
    backwards = dict(reversed(value.items())) if isinstance(value, dict) else value
    assert difference(plain(value), plain(backwards)) is None


def test_generator_states_are_compared() -> None:
    drawn = random.Random(3)
    drawn.random()
    assert str(difference(plain(random.Random(3)), plain(drawn))).startswith(".state")


def test_cyclic_state_comparison_terminates() -> None:
    loop: list[object] = []
    loop.append(loop)
    assert plain(loop) == ["itself"]


# -- errors


def test_expectation_that_fails_shows_the_cluster() -> None:
    with Cluster(3, seed=1) as cluster:
        leader = cluster.start().leader()
        cluster.propose("x")
        began = cluster.now
        with pytest.raises(AssertionError) as raised:
            cluster.expect(lambda: cluster.role(leader) == "down", "the leader is gone", within=1.5)
        lines = str(raised.value).splitlines()
        assert lines[0] == "the leader is gone: not within 1.5 s"
        assert lines[1].startswith("seed 1, at ")
        assert lines[2].split() == ["node", "role", "term", "leader", "committed", "log"]
        assert lines[2 + leader].split() == [str(leader), "leader", "1", str(leader), "2", "'x'"]
        assert any("->  leader, term 1" in line for line in lines)
        assert cluster.now == pytest.approx(began + 1.5)
        assert cluster.expect(lambda: cluster.now, "it goes on") == cluster.now


@pytest.mark.slow
def test_invariant_is_checked_over_time() -> None:
    with Cluster(3, seed=1) as cluster:
        leader = cluster.start().leader()
        assert cluster.always(lambda: cluster.role(leader) == "leader", "it leads", during=2) is cluster
        cluster.partition({leader})
        with pytest.raises(AssertionError, match=r"^it leads: no longer true after [12]\.\d+ s"):
            cluster.always(lambda: cluster.role(leader) == "leader", "it leads", during=5)


@pytest.mark.slow
def test_specification_violation_ends_run(monkeypatch: pytest.MonkeyPatch) -> None:
    """Seeded bug: a node votes for every candidate, even if its log lacks committed entries."""
    monkeypatch.setattr(election, "_is_up_to_date", lambda *_: True)

    seen: list[Cluster] = []

    def scenario(seed: int) -> None:
        with Cluster(3, seed=seed) as cluster:
            leader = cluster.start().leader()
            behind = min(cluster.others(leader))
            cluster.partition({behind}).propose("x", at=leader)
            seen.append(cluster)
            cluster.lose_power(leader).heal().advance(10)

    with pytest.raises(Violation) as raised:
        deque(map(scenario, range(50)), maxlen=0)
    assert "last events:" in raised.value.__notes__[0]
    with pytest.raises(ScriptError, match="this cluster is over: it ended with Violation"):
        seen[-1].advance(1)


def test_error_of_the_script_inside_a_node_ends_the_run() -> None:
    async def broken(node: object) -> None:
        raise ZeroDivisionError("a mistake")

    with Cluster(1, seed=1) as cluster:
        cluster.start()
        with pytest.raises(ZeroDivisionError):
            cluster.call(broken)
        with pytest.raises(ScriptError, match="over: it ended with ZeroDivisionError: a mistake"):
            cluster.leader()


def address_of(node: Any) -> Any:
    return node.address


def closed(cluster: Cluster) -> Cluster:
    cluster.close()
    return cluster


MISUSE: dict[str, tuple[Callable[[Cluster], object], str]] = {
    "unknown node": (lambda c: c.kill(4), r"there is no node 4: this cluster has \[1, 2, 3\]"),
    "unknown node elsewhere": (lambda c: c.others(9), "no node 9"),
    "not a node": (lambda c: c.partition({"1"}), "no node '1'"),  # type: ignore[arg-type]
    "runs already": (lambda c: c.start(1), "node 1 runs already"),
    "is down": (lambda c: c.kill(1).kill(1), "node 1 does not run: start it first"),
    "is down, so has no log": (lambda c: c.kill(1).log(1), "node 1 does not run"),
    "is down, so takes no request": (lambda c: c.kill(1).propose("x", at=1), "node 1 does not run"),
    "which": (lambda c: c.pause(), "no node was given"),
    "both sides": (lambda c: c.partition({1, 2}, {2, 3}), "only one group"),
    "itself": (lambda c: c.cut(1, 1), "no link from node 1 to itself"),
    "total loss": (lambda c: c.slow(1, 2, loss=1), r"below 1, not 1: to lose all packets, use cut\(\)"),
    "loss in percent": (lambda c: c.slow(1, 2, loss=5), "below 1, not 5"),
    "back in time": (lambda c: c.advance(-1), "not negative"),
    "no time": (lambda c: c.advance(float("nan")), "not negative"),
    "for ever": (lambda c: c.advance(float("inf")), "must be finite"),
    "no such fault": (
        lambda c: c.chaos(1, faults=("fire",)),
        r"no faults \['fire'\]: choose from ",
    ),
    "no machine": (lambda c: c.machine(1), "pass machine="),
    "no nodes": (lambda c: Cluster(0), "at least one node"),
    "after its end": (
        lambda c: closed(c).advance(1),
        "this cluster is over: it was closed",
    ),
    "nothing to await": (
        lambda c: c.call(address_of),
        "must return an awaitable, such as node.propose",
    ),
}


@pytest.mark.slow
@pytest.mark.parametrize("name", MISUSE)
def test_misuse_is_reported(name: str) -> None:
    what, message = MISUSE[name]
    with Cluster(3, seed=1) as cluster:
        cluster.start().leader()
        with pytest.raises(ScriptError, match=message):
            what(cluster)


def test_callback_cannot_advance_time() -> None:
    async def inside(cluster: Cluster) -> None:
        cluster.advance(1)

    with Cluster(1, seed=1) as cluster:
        cluster.start()
        with pytest.raises(ScriptError, match="already running"):
            cluster.call(lambda node: inside(cluster))


# -- random faults


@pytest.mark.slow
def test_chaos_reports_faults_and_heals() -> None:
    done: list[str] = []

    def work() -> None:
        done.append(cluster.propose(f"{len(done)}").value)

    with Cluster(3, seed=6) as cluster:
        counts = cluster.start().chaos(60, work=work)
        assert sum(count for kind, count in counts.items() if kind in FAULTS) > 10
        assert len(done) > 50
        assert cluster.running == {1, 2, 3}
        assert set(done) <= set(cluster.values(1))
        assert cluster.values(1) == cluster.values(2) == cluster.values(3)
        assert cluster.chaos(5, faults=()) == {}


@pytest.mark.slow
def test_faults_run_concurrently_with_script() -> None:
    with Cluster(3, seed=6) as cluster:
        cluster.start().storm(30, ("kill",)).leader()
        cluster.expect(lambda: len(cluster.running) < 3, "someone is killed", within=30)
        cluster.settle()
        assert cluster.running == {1, 2, 3}
        cluster.always(lambda: cluster.running == {1, 2, 3}, "peace lasts", during=40)


# -- cleanup


def test_nothing_is_left_pending() -> None:
    """This applies to all running tasks and however the script ends."""
    from totora.state.determinism import interception

    cluster = Cluster(3, seed=1)

    def script() -> None:
        with cluster:
            leader = cluster.start().leader()
            cluster.partition({leader}).pause(leader)
            _ = cluster.spawn(lambda node: node.propose("x"), at=min(cluster.others(leader)))
            _ = cluster.spawn(lambda node: node.propose("x"), at=leader)
            cluster.storm(10).advance(0.01)
            assert len(interception._listeners) == 1
            raise ZeroDivisionError

    with pytest.raises(ZeroDivisionError):
        script()
    assert cluster.world.loop.is_closed()
    assert not cluster.world.loop._tasks
    assert len(interception._listeners) == 0
    cluster.close()


@pytest.mark.slow
def test_works_inside_running_loop() -> None:
    """In a notebook, for example, the running event loop and task are suspended and continue afterwards."""

    async def cell() -> str:
        before = asyncio.current_task(), asyncio.get_running_loop()
        with Cluster(3, seed=1) as cluster:
            cluster.start().propose("x")
            assert (asyncio.current_task(), asyncio.get_running_loop()) == before
            await asyncio.sleep(0)
            return cluster.trace_sha256

    def plainly() -> str:
        with Cluster(3, seed=1) as cluster:
            cluster.start().propose("x")
            return cluster.trace_sha256

    assert asyncio.run(cell()) == plainly()


def test_two_clusters_interleave() -> None:
    with Cluster(1, seed=1) as one, Cluster(3, seed=2) as other:
        assert one.start().propose("a").value == "a"
        assert other.start().propose("b").value == "b"
        assert one.propose("c").index == 3
        assert (one.values(1), other.values(other.leader())) == (["a", "c"], ["b"])


# -- public names


@pytest.mark.parametrize("name", totora.sim.__all__)
def test_public_names_exist_and_are_documented(name: str) -> None:
    thing = getattr(totora.sim, name)
    assert name == "FAULTS" or (thing.__doc__ or "").strip()


def test_public_methods_of_a_cluster_are_documented() -> None:
    undocumented = [
        name
        for name in dir(Cluster)
        if not name.startswith("_") and not (getattr(Cluster, name).__doc__ or "").strip()
    ]
    assert undocumented == []


def test_public_names_are_listed_and_lazy() -> None:
    assert dir(totora.sim) == sorted(totora.sim.__all__)
    with pytest.raises(AttributeError, match="no attribute 'Clusters'"):
        _ = totora.sim.Clusters
    script = "import sys, totora.sim; print(*sys.modules)"
    loaded = subprocess.run([sys.executable, "-c", script], capture_output=True, text=True, check=True)
    assert {"asyncio", "totora.sim.world", "pytest"}.isdisjoint(loaded.stdout.split())


FIRST_FAULTS: dict[str, Callable[[Cluster], object]] = {
    "kill": lambda cluster: cluster.kill(3),
    "stop": lambda cluster: cluster.stop(3),
    "lose_power": lambda cluster: cluster.lose_power(3),
    "wipe": lambda cluster: cluster.wipe(3),
    "pause": lambda cluster: cluster.pause(3),
    "partition": lambda cluster: cluster.partition({3}),
    "cut": lambda cluster: cluster.cut(1, 3).cut(2, 3),
    "hold": lambda cluster: cluster.hold(1, 3).hold(2, 3),
    "slow": lambda cluster: cluster.slow(1, 3, delay=100).slow(2, 3, delay=100),
}


@pytest.mark.parametrize("fault", FIRST_FAULTS)
def test_majority_works_after_a_fault_directly_after_the_start(fault: str) -> None:
    with Cluster(3) as cluster:
        FIRST_FAULTS[fault](cluster.start())
        assert cluster.propose("a", at=1).value == "a"


def test_fault_takes_no_time_unless_all_nodes_of_a_new_cluster_run() -> None:
    scripts: list[Callable[[Cluster], object]] = [
        lambda cluster: cluster.start().leader(),
        lambda cluster: cluster.start(1, 2),
        lambda cluster: cluster.partition({3}).start(),
    ]
    for script in scripts:
        with Cluster(3) as cluster:
            script(cluster)
            before = cluster.now
            assert cluster.kill(1).now == before


def test_delay_before_the_start_is_not_the_first_fault() -> None:
    with Cluster(3) as cluster:
        assert cluster.slow(1, 2, delay=0.01).start().kill(3).propose("a", at=1).value == "a"
