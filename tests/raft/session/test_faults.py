"""Random runs with all kinds of faults, determined by a seed.

Every acknowledged entry is in the log once, at its index and in order.
"""

import random
from typing import Literal

import pytest

from tests.machinery.marks import marked
from tests.raft.session.cluster import MS, Client, Cluster, Envelope, TrackedRequest
from totora.config import Settings
from totora.errors import LogMismatch, NotAppended, SessionExpired
from totora.raft.core import summary
from totora.raft.core.batch import Kind
from totora.raft.core.messages import Propose
from totora.raft.session import proposals
from totora.raft.session.groups import Appended
from totora.types import NodeId

STEPS = 2_500


class Chaos:
    """One random run.

    Over `udp`, messages between nodes are lost, duplicated, reordered and delayed for a long time. Over `tcp`, streams keep
    their order and lose messages only when their link breaks.
    """

    def __init__(self, seed: int, transport: Literal["tcp", "udp"]) -> None:
        self.random = random.Random(seed)
        self.udp = transport == "udp"
        self.cluster = Cluster(
            self.random.choice((3, 3, 5)), seed=seed, settings=Settings(transport=transport)
        )
        self.clients = [self.cluster.client(self.a_node()) for _ in range(2)]
        self.delayed: list[Envelope] = []
        self.written = 0

    def a_node(self) -> NodeId:
        return self.random.choice(self.cluster.alive)

    def run(self) -> None:
        acts = {
            self.deliver: 60,
            self.write: 18,
            self.pass_time: 12,
            self.append: 10,
            self.read: 2,
            self.lose: 4,
            self.double: 4,
            self.deliver_delayed: 2,
            self.flap: 0.5,
            self.crash: 0.25,
            self.restart: 1,
            self.partition: 0.25,
            self.heal: 1,
            self.move: 0.5,
        }
        if self.random.random() < 0.8:
            self.cluster.elect(1)
        # In some runs faults are rare enough for leaders to make progress. In others they happen all the time.
        calm = self.random.choice((1, 1, 5))
        weights = [weight if weight >= 2 else weight / calm for weight in acts.values()]
        for act in self.random.choices(list(acts), weights, k=STEPS):
            act()
        self.finish()

    # -- steps

    def deliver(self) -> None:
        messages = self.cluster.messages
        if messages:
            self.cluster.hand_over(messages.pop(self.pick()))

    def pick(self) -> int:
        """Return the position of a message that may arrive now."""
        messages = self.cluster.messages
        at = self.random.randrange(min(len(messages), 24))
        chosen = messages[at]
        if self.udp and not isinstance(chosen.to, Client) and not isinstance(chosen.sender, Client):
            return at
        # A stream keeps its order, so the oldest message of the stream arrives first.
        return next(
            n for n, other in enumerate(messages) if other.sender == chosen.sender and other.to == chosen.to
        )

    def lose(self) -> None:
        self.delay_message(copy=False)

    def double(self) -> None:
        self.delay_message(copy=True)

    def delay_message(self, *, copy: bool) -> None:
        """Lose or duplicate a datagram. A copy of a Propose may arrive at any later time."""
        messages = self.cluster.messages
        if not (self.udp and messages):
            return
        at = self.random.randrange(len(messages))
        chosen = messages[at]
        if isinstance(chosen.to, Client) or isinstance(chosen.sender, Client):
            return
        if isinstance(chosen.message, Propose):
            self.delayed.append(chosen)
        elif copy:
            messages.append(chosen)
        if not copy:
            del messages[at]

    def deliver_delayed(self) -> None:
        """Deliver a delayed copy of a message, also to a later process of the node."""
        if self.delayed:
            self.arrive_late(self.random.choice(self.delayed))

    def arrive_late(self, envelope: Envelope) -> None:
        assert not isinstance(envelope.to, Client)
        self.cluster.hand_over(
            Envelope(envelope.sender, self.cluster.hosts[envelope.to[0]].endpoint, envelope.message)
        )

    def write(self) -> None:
        self.cluster.write(self.a_node())

    def pass_time(self) -> None:
        limit_ms = self.random.choices((2, 30, 400, 1_500), (20, 20, 3, 1))[0]
        self.cluster.clock.now += self.random.randrange(limit_ms * MS)
        self.cluster.tick()

    def append(self) -> None:
        bys: list[NodeId | Client] = [*self.cluster.alive, *self.clients]
        by = self.random.choice(bys)
        values = []
        for _ in range(self.random.choice((1, 1, 2, 3))):
            self.written += 1
            values.append(b"%d" % self.written)
        condition = self.condition() if self.random.random() < 0.15 else None
        timeout_ms = self.random.choice((20, 200, 1_000, 4_000, 4_000))
        self.cluster.append(
            by, *values, condition=condition, timeout_ms=timeout_ms, flush=self.random.random() < 0.7
        )

    def condition(self) -> tuple[int, int]:
        """Return a condition for an append. It is usually true, or was true recently."""
        known = [asked for asked in self.cluster.requests[-30:] if isinstance(asked.outcome, Appended)]
        mismatches = [a.outcome for a in self.cluster.requests[-30:] if isinstance(a.outcome, LogMismatch)]
        if mismatches and self.random.random() < 0.5:
            last = mismatches[-1]
            return last.last_index, last.last_term
        if not known:
            return 0, 0
        asked = max(known, key=lambda asked: asked.appended.first_index)
        return asked.appended.first_index + len(asked.values) - 1, asked.appended.term

    def read(self) -> None:
        self.cluster.read(self.a_node(), timeout_ms=self.random.choice((50, 500, 3_000)))

    def flap(self) -> None:
        """Break a link and lose its messages in transit. Usually restore the link."""
        one, other = (
            self.random.choice(list(self.cluster.hosts)),
            self.random.choice(list(self.cluster.hosts)),
        )
        if one == other or {one, other} & self.cluster.down:
            return
        pair = {self.cluster.hosts[one].endpoint, self.cluster.hosts[other].endpoint}
        lost = self.cluster.take(lambda e: {e.sender, e.to} == pair)
        if self.random.random() < 0.5 and not self.udp:
            # Messages that had already arrived are still handled: the first part of each stream.
            keep = self.random.randrange(len(lost) + 1)
            for envelope in lost[:keep]:
                self.cluster.hand_over(envelope)
        self.cluster.unlink(one, other)
        if self.random.random() < 0.7 and frozenset((one, other)) not in self.cluster.cut:
            self.cluster.link(one, other)

    def crash(self) -> None:
        if len(self.cluster.down) < len(self.cluster.hosts) // 2:
            id = self.a_node()
            self.cluster.crash(id)
            for client in self.clients:
                if client.at[0] == id:
                    client.move(self.a_node())

    def restart(self) -> None:
        if self.cluster.down:
            self.cluster.restart(self.random.choice(sorted(self.cluster.down)))

    def partition(self) -> None:
        ids = self.random.sample(list(self.cluster.hosts), len(self.cluster.hosts))
        at = self.random.randrange(1, len(ids))
        self.cluster.partition(ids[:at], ids[at:])
        if not self.udp:
            for pair in self.cluster.cut:
                one, other = sorted(pair)
                if not pair & self.cluster.down:
                    self.cluster.unlink(one, other)

    def heal(self) -> None:
        self.cluster.heal()
        for one in self.cluster.alive:
            for other in self.cluster.alive:
                if one < other:
                    self.cluster.link(one, other)

    def move(self) -> None:
        self.random.choice(self.clients).move(self.a_node())

    # -- the end

    def finish(self) -> None:
        cluster = self.cluster
        while cluster.down:
            self.restart()
        self.heal()
        for _ in range(200):
            cluster.settle()
            if all(asked.outcome is not None for asked in self.of_the_living()):
                break
            cluster.advance(50)
        missing = [asked for asked in self.of_the_living() if asked.outcome is None]
        assert not missing, f"every request gets an outcome, but not {missing}"
        last = cluster.append(cluster.lead(), b"the last")
        cluster.settle()
        if isinstance(last.outcome, SessionExpired):
            # The session of an idle sender has expired. Over UDP a first attempt cannot be distinguished from a duplicate.
            last = cluster.append(cluster.lead(), b"the very last")
        for envelope in self.random.sample(self.delayed, len(self.delayed)):
            self.arrive_late(envelope)
            if self.random.random() < 0.1:
                cluster.settle()
        cluster.settle()
        cluster.advance(500)
        assert last.acknowledged, "a healed cluster works"
        self.check()

    def of_the_living(self) -> list[TrackedRequest]:
        lives = {host.endpoint for host in self.cluster.hosts.values()}
        return [asked for asked in self.cluster.requests if isinstance(asked.by, Client) or asked.by in lives]

    def check(self) -> None:
        cluster = self.cluster
        cluster.check_outcomes()
        log = cluster.log_of_all()
        index_of = {value: index for index, value in log.items()}
        indexes = sorted(log)
        terms = {
            batch.last_index: batch.term for batch in cluster.hosts[1].log() if batch.kind == Kind.ENTRIES
        }
        for asked in cluster.requests:
            outcome = asked.outcome
            found = [index_of[value] for value in asked.values if value in index_of]
            assert found in ([], list(range(found[0], found[0] + len(asked.values)))) if found else True, (
                "a request is appended as a whole"
            )
            if isinstance(outcome, LogMismatch):
                last = outcome.last_index, outcome.last_term
                assert last == (0, 0) or terms.get(last[0]) == last[1], "a mismatch names an entry that stays"
            if found and asked.condition is not None:
                before = [index for index in indexes if index < found[0]]
                assert asked.condition[0] == (before[-1] if before else 0), "a condition held where it stands"
        senders: dict[object, list[TrackedRequest]] = {}
        for asked in cluster.requests:
            senders.setdefault(asked.by, []).append(asked)
        for requests in senders.values():
            self.check_order(requests, index_of)

    def check_order(self, requests: list[TrackedRequest], indexes: dict[bytes, int]) -> None:
        acknowledged = [
            a.appended.first_index for a in requests if isinstance(a.outcome, Appended) and a.values
        ]
        assert acknowledged == sorted(acknowledged), "acknowledged values stand in sending order"
        runs: dict[int, list[int]] = {}
        batches = {batch.first_index: batch for batch in self.cluster.hosts[1].log()}
        session_at = {
            batch.first_index + offset: batch.session
            for batch in batches.values()
            for offset in range(batch.count)
        }
        for asked in requests:
            if asked.values and asked.values[0] in indexes:
                assert not isinstance(asked.outcome, NotAppended)
                position = indexes[asked.values[0]]
                # A datagram or an old stream of a client may still deliver a request of an abandoned session.
                late = self.udp or isinstance(asked.by, Client)
                runs.setdefault(session_at[position] if late else 0, []).append(position)
        for found in runs.values():
            assert found == sorted(found), "whatever the outcome, values of one sender stand in sending order"


@pytest.mark.parametrize("transport", ["tcp", "udp"])
@pytest.mark.parametrize("seed", marked(range(35), slow_from=5, release_from=9))
def test_every_request_has_one_correct_outcome(seed: int, transport: Literal["tcp", "udp"]) -> None:
    """The faults are lost, duplicated, delayed and reordered messages, slow disks, broken links, partitions,
    crashes and timeouts.
    """
    Chaos(seed, transport).run()


@pytest.mark.parametrize("transport", ["tcp", "udp"])
@pytest.mark.parametrize("seed", marked(range(35), slow_from=5, release_from=10))
def test_forgotten_sessions_never_append_twice(
    seed: int, transport: Literal["tcp", "udp"], monkeypatch: pytest.MonkeyPatch
) -> None:
    """The session table is so small that sessions and their appends are forgotten all the time."""
    monkeypatch.setattr(summary, "SESSIONS_MAX", 3)
    monkeypatch.setattr(summary, "RUNS_MAX", 3)
    monkeypatch.setattr(proposals, "PROPOSALS_IN_FLIGHT_MAX", 3)
    Chaos(1_000 + seed, transport).run()
