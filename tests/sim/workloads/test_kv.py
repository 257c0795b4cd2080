"""Random runs of nodes with a key-value state machine.

The history of the clients is linearizable, all replicas agree, and seeded bugs are found.
"""

from collections import Counter
from collections.abc import Callable, Sequence
from functools import cache
from typing import Any, Final

import msgspec
import pytest

from tests.machinery.marks import marked
from tests.machinery.seeds import starting_with
from tests.machinery.sizes import sized
from totora.errors import RaftError
from totora.raft.core import proposals
from totora.raft.core.batch import Batch
from totora.raft.core.events import Proposed
from totora.raft.core.state import State
from totora.raft.node.requests.requests import Requests
from totora.raft.session.requests import Ok, Result
from totora.sim.simulation import Plan, Report, Simulation, simulate
from totora.sim.workloads import kv as kv_workload
from totora.sim.world import Host, World
from totora.state.apply.calls import Calls
from totora.state.apply.committed import CommittedBatches
from totora.trace.history.linearizability import check_history
from totora.trace.history.operations import Operation, dump_history, load_history
from totora.types import Entry, NodeId

pytestmark = pytest.mark.slow


def describe(report: Report) -> str:
    lines = [f"seed {report.plan.seed}, at {report.at_s} s: {report.violation}"]
    return "\n".join([*lines, *map(str, report.last)])


@cache
def played(seed: int, **plan: Any) -> tuple[Report, list[Operation]]:
    """Return a run without a violation. The tests share it, because they only read it."""
    simulation = Simulation(Plan(seed=seed, workload="kv", **plan))
    report = simulation.run()
    assert report.violation is None, describe(report)
    return report, list(simulation.history)


SEEDS: Final = sized(small=range(3, 4), large=range(5))


@pytest.mark.parametrize("seed", marked(range(5), release_from=2))
def test_every_property_holds(seed: int) -> None:
    report, _ = played(seed)
    assert sum(report.injected.values()) > 0
    assert report.operations["ok"] > 0


def test_every_property_holds_where_the_log_is_long() -> None:
    """Some segments are no longer in memory, so a restarted node reads entries from disk."""
    report, _ = played(0, seconds=120, rate_per_s=40, size=3)
    assert report.committed > 500


def test_same_plan_gives_the_same_history() -> None:
    assert played(3, seconds=5) == played.__wrapped__(3, seconds=5)


def test_history_can_be_written_and_checked_elsewhere() -> None:
    """The history contains all operations of the clients, of every kind and with every kind of outcome."""
    # Only about every second run has a mismatch, and each change of the node changes which.
    with_mismatch = next(seed for seed in range(20) if any(each.mismatch for each in played(seed)[1]))
    history = [operation for seed in {*SEEDS, with_mismatch} for operation in played(seed)[1]]
    assert list(load_history(dump_history(history))) == history
    assert {operation.op for operation in history} == {"get", "put", "append", "cas", "delete"}
    assert {operation.status for operation in history} == {"ok", "fail", "unknown"}
    _, one = played(3)
    assert check_history(load_history(dump_history(one))).ok


def test_client_has_a_new_number_after_an_unknown_outcome() -> None:
    """Therefore each client in a history has one operation at a time."""
    histories = [played(seed)[1] for seed in SEEDS]
    assert any(operation.status == "unknown" for history in histories for operation in history)
    for history in histories:
        busy_until: dict[int, float] = {}
        for operation in sorted(history, key=lambda operation: operation.call_ns):
            assert operation.call_ns >= busy_until.get(operation.client, 0)
            ends = float("inf") if operation.status == "unknown" else operation.return_ns
            busy_until[operation.client] = ends


def test_keys_are_contended_and_short_lived() -> None:
    """Several clients use the same key, and each key is used only for a short time.

    Therefore each part of a history can be checked quickly.
    """
    _, history = played(3, seconds=sized(small=70, large=120), rate_per_s=10, faults=())
    users: dict[str, set[int]] = {}
    uses: Counter[str] = Counter(operation.key for operation in history)
    for operation in history:
        if operation.client >= 0:  # reads that accept older data belong to no client
            users.setdefault(operation.key, set()).add(operation.client)
    assert len(uses) > 2 * kv_workload.KEYS
    assert max(uses.values()) <= kv_workload.KEY_WEIGHT_MAX
    assert max(map(len, users.values())) == 5


# -- seeded bugs

SEEDS_MAX = 40


def queries_answered_from_the_local_state(patch: pytest.MonkeyPatch) -> None:
    def confirm_read(self: Requests, _: int, confirmed: Callable[[int], None], __: object) -> None:
        confirmed(self._engine.raft.commit_index)

    patch.setattr(Requests, "confirm_read_until", confirm_read)


def a_retry_counts_as_another_command(patch: pytest.MonkeyPatch) -> None:
    is_next = proposals._is_next

    def careless(state: State, event: Proposed) -> bool:
        session = state.log.summary.sessions.get(event.session)
        return (session is not None and event.sequence < session.next_sequence) or is_next(state, event)

    patch.setattr(proposals, "_is_next", careless)


def calls_get_the_result_of_the_entry_before(patch: pytest.MonkeyPatch) -> None:
    applied = Calls.applied
    before: dict[object, object] = {}

    def late(self: Calls, first_index: int, outcomes: Sequence[object]) -> None:
        last, before[self] = before.get(self), outcomes[-1]
        applied(self, first_index, [last, *outcomes[:-1]])

    patch.setattr(Calls, "applied", late)


def replay_skips_a_batch(patch: pytest.MonkeyPatch) -> None:
    loaded = CommittedBatches._loaded

    def hasty(self: CommittedBatches, batches: list[Batch] | RaftError) -> None:
        loaded(self, batches if isinstance(batches, RaftError) else batches[:5] + batches[6:])

    patch.setattr(CommittedBatches, "_loaded", hasty)


SHORT = Plan(seed=0, workload="kv", seconds=20)
LOSSY = Plan(seed=0, workload="kv", seconds=15, rate_per_s=15, size=3, transport="udp", faults=("loss",))
LONG = Plan(seed=0, workload="kv", seconds=15, rate_per_s=40)
HISTORY = "the history is not linearizable"


@pytest.mark.parametrize(
    ("bug", "plan", "known_seed", "found"),
    [
        (queries_answered_from_the_local_state, SHORT, 3, HISTORY),
        (a_retry_counts_as_another_command, LOSSY, 2, HISTORY),
        (calls_get_the_result_of_the_entry_before, SHORT, 1, HISTORY),
        (replay_skips_a_batch, LONG, 3, "Equal Replicas"),
    ],
    ids=lambda value: value.__name__ if callable(value) else "",
)
def test_seeded_bug_is_found_quickly(
    bug: Callable[[pytest.MonkeyPatch], None],
    plan: Plan,
    known_seed: int,
    found: str,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """The run reports the property that the bug violates. Without the bug, similar seeds have no violation (see above)."""
    bug(monkeypatch)
    for seed in starting_with(known_seed, SEEDS_MAX):
        report = simulate(msgspec.structs.replace(plan, seed=seed))
        if found in (report.violation or ""):
            return
    pytest.fail(f"{SEEDS_MAX} seeds do not find it")


# -- a custom workload


class Sum:
    """Adds numbers."""

    def __init__(self) -> None:
        self.sum = 0

    def apply(self, number: int) -> int:
        self.sum += number
        return self.sum

    def query(self, _: None) -> int:
        return self.sum


class Adding:
    """A custom workload: one client that adds one every second, through any running node."""

    entry_type: Any = int
    patience_s: float = 3.0
    history: Sequence[Operation] = ()

    def __init__(self, world: World) -> None:
        self.world = world
        self.counts: Counter[str] = Counter()
        self.ended: list[object] = []

    def machine(self) -> Sum:
        return Sum()

    def begin(self, seconds: float) -> None:
        for second in range(int(seconds)):
            self.world.loop.call_at_ns(self.world.loop.now_ns + second * 10**9, self._add)

    def _add(self) -> None:
        up = next((host for host in self.world.hosts.values() if host.up), None)
        if up is not None:
            node = up.running
            up.gate.enter(lambda: node.submit_command(1, self._on_result, timeout_s=2.0))

    def _on_result(self, result: Result[int]) -> None:
        self.counts["ok" if isinstance(result, Ok) else type(result.error).__name__] += 1

    def farewell(self, id: NodeId) -> int:
        return 1_000

    def check(self, log: Sequence[Entry[int]], hosts: Sequence[Host]) -> None:
        added = sum(entry.value for entry in log)
        assert added >= self.counts["ok"] + 1_000 * len(hosts)
        for host in hosts:
            machine = host.machine
            assert isinstance(machine, Sum)
            assert machine.sum == added
            self.ended.append(machine)


def test_custom_workload() -> None:
    made: list[Adding] = []

    def workload(world: World) -> Adding:
        made.append(Adding(world))
        return made[-1]

    simulation = Simulation(Plan(seed=2, seconds=30), workload=workload)
    report = simulation.run()
    assert report.violation is None, describe(report)
    assert report.operations["ok"] > 0
    assert len(made[0].ended) >= 1
    assert list(simulation.history) == []
