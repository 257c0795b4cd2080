"""Random runs of a cluster of cores, with all faults, proposals with sessions and retries, conditions, reads and demotions.

At the end of a run all faults stop, and the cluster must recover. The seed determines the complete run. `python -m
tests.raft.core.runs SEED` prints a digest of all effects of the run.
"""

import hashlib
import random
import sys
from dataclasses import dataclass, field
from typing import Literal

from totora.config import Settings
from totora.raft.core import effects as fx
from totora.raft.core import events as ev
from totora.raft.core.configuration import Change, Wanted
from totora.raft.core.effects import Persist

from .cluster import Cluster

WINDOW = 4
"""The maximum number of requests of a session that are in progress at the same time."""


@dataclass
class Request:
    """A request of a client to append entries exactly once."""

    session: int
    sequence: int
    payloads: tuple[bytes, ...]
    opened_at: int
    condition: tuple[int, int] | None = None
    positions: set[tuple[int, int, int]] = field(default_factory=set)
    failed: bool = False


@dataclass
class Client:
    """A client with a session. It retries requests without an outcome, and opens a new session when its session has expired."""

    session: int
    opened_at: int
    next_sequence: int = 1
    waiting: list[Request] = field(default_factory=list)


class WatchedCluster(Cluster):
    """A cluster that computes a digest of all effects."""

    digest = hashlib.sha256()

    def step(self, id: int, event: ev.Event) -> list[fx.Effect]:
        effects = super().step(id, event)
        for effect in effects:
            self.digest.update(repr(effect).encode())
            if isinstance(effect, Persist):
                for batch in effect.batches:
                    self.digest.update(batch.data)
        return effects


class Run:
    """One random run. Pass `WatchedCluster` to get a digest of all effects."""

    def __init__(self, seed: int, cluster: type[Cluster] = Cluster) -> None:
        self.rng = random.Random(seed)
        size = self.rng.choice((1, 2, 3, 3, 3, 4, 5, 5))
        transport: Literal["tcp", "udp"] = self.rng.choice(("tcp", "udp"))
        settings = Settings(
            transport=transport,
            heartbeat_s=0.02,
            election_min_s=0.1,
            election_max_s=0.2,
            failover_delay_s=0.01,
        )
        self.cluster = cluster(size, seed=seed, settings=settings)
        self.clients = [self.client() for _ in range(4)]
        self.asked: dict[tuple[object, int], Request] = {}
        self.requests: list[Request] = []
        self.seen = 0
        self.number = 0

    def client(self) -> Client:
        known = self.rng.choice(list(self.cluster.nodes.values())).commit_index
        return Client(self.rng.getrandbits(63) | 1, known)

    # -- clients

    def ask(self, request: Request, id: int) -> None:
        key = self.cluster.key()
        self.asked[key] = request
        self.cluster.propose(
            id,
            *request.payloads,
            key=key,
            session=request.session,
            sequence=request.sequence,
            opened_at=request.opened_at,
            condition=request.condition,
        )

    def work(self) -> None:
        """Let a client send a new request, or retry one without an outcome, to a server that claims to be the leader."""
        c = self.cluster
        leaders = c.leaders()
        if not leaders:
            return
        client = self.rng.choice(self.clients)
        alone = not any(request.condition for request in client.waiting)
        if len(client.waiting) < WINDOW and alone:
            self.number += 1
            condition = None
            if not client.waiting and self.rng.random() < 0.2:
                node = c.nodes[self.rng.choice(leaders)]
                condition = (node.log.summary.last_user_index, node.log.summary.last_user_term)
            payloads = tuple(b"%d/%d" % (self.number, n) for n in range(self.rng.randint(1, 3)))
            request = Request(client.session, client.next_sequence, payloads, client.opened_at, condition)
            client.next_sequence += len(payloads)
            client.waiting.append(request)
            self.requests.append(request)
        for request in client.waiting:
            self.ask(request, self.rng.choice(leaders))
        if self.requests and self.rng.random() < 0.2:
            self.ask(self.rng.choice(self.requests), self.rng.choice(leaders))  # a delayed duplicate
        self.outcomes()

    def change_role(self) -> None:
        """Ask a server that claims to be the leader to demote a voter, which may be itself, or to promote a learner."""
        c = self.cluster
        leader = self.rng.choice(c.leaders())
        configuration = c.nodes[leader].configuration
        id = self.rng.choice(list(c.nodes))
        change = Change((Wanted(id, voter=id not in configuration.voters),), basis=configuration.version)
        c.step(leader, ev.ChangeRequested(c.key(), change))

    def outcomes(self) -> None:
        """Process the responses to the clients."""
        c = self.cluster
        for _, effect in c.other[self.seen :]:
            if isinstance(effect, fx.Append):
                request = self.asked[effect.key]
                if not request.failed:
                    # A request whose condition failed has no entry in the log, and its sequence numbers are free. A delayed
                    # duplicate of it may get the position of the request that uses these numbers now. No client waits for
                    # that response.
                    request.positions.add((effect.first_index, effect.last_index, effect.term))
            elif isinstance(effect, fx.Refused):
                self.refused(self.asked[effect.key], effect)
        self.seen = len(c.other)
        for client in self.clients:
            client.waiting = [request for request in client.waiting if not self.done(request)]

    def refused(self, request: Request, refusal: fx.Refused) -> None:
        client = next((client for client in self.clients if request in client.waiting), None)
        if client is None:
            return
        if refusal.reason == "mismatch":
            assert request.condition != (refusal.last_index, refusal.last_term)
            request.failed = True
            client.waiting.remove(request)
            assert not client.waiting, "a condition travels alone"
            client.next_sequence = request.sequence
        elif refusal.reason == "expired":
            self.clients[self.clients.index(client)] = self.client()

    def done(self, request: Request) -> bool:
        """Return whether the entries are committed at the position in the response. If they are, check their bytes."""
        for first_index, last_index, term in request.positions:
            batch = self.cluster.committed.get(first_index)
            if batch is not None and (batch.last_index, batch.term) == (last_index, term):
                payloads = tuple(bytes(payload) for payload in batch.payloads())
                assert payloads == request.payloads, "an answer names the place of what was asked for"
                return True
        return False

    # -- faults

    def fault(self) -> None:
        c, rng = self.cluster, self.rng
        ids = list(c.nodes)
        up = [id for id in ids if id not in c.down]
        kind = rng.randrange(14)
        if kind == 0 and up:
            c.crash(rng.choice(up), links_break=rng.random() < 0.7)
        elif kind == 1 and c.down:
            c.restart(rng.choice(sorted(c.down)))
        elif kind == 2:
            rng.shuffle(ids)
            at = rng.randrange(len(ids) + 1)
            c.partition(ids[:at], ids[at:])
        elif kind == 3:
            c.cut = {(a, b) for a in ids for b in ids if a != b and rng.random() < 0.3}
        elif kind in (4, 5):
            c.heal()
        elif kind == 6:
            id = rng.choice(ids)
            if id in c.held and id not in c.down:
                c.release(id)
            elif id not in c.down:
                c.hold(id)
        elif kind == 7 and c.held - c.down:
            id = rng.choice(sorted(c.held - c.down))
            if c.unwritten(id):
                c.write(id)
        elif kind == 8 and len(ids) > 1:
            one, other = rng.sample(ids, 2)
            c.disconnect(one, other)
            if rng.random() < 0.7 and not {one, other} & c.down:
                c.connect(one, other)
        elif c.messages:
            self.disorder()

    def disorder(self) -> None:
        """Duplicate, lose and reorder messages."""
        c, rng = self.cluster, self.rng
        c.messages.extend(rng.choices(c.messages, k=rng.randrange(4)))
        rng.shuffle(c.messages)
        del c.messages[: rng.randrange(len(c.messages) // 3 + 1)]

    def go(self, steps: int) -> None:
        c, rng = self.cluster, self.rng
        for _ in range(steps):
            kind = rng.random()
            if kind < 0.25:
                c.advance(rng.random() * 100, deliver=rng.random() < 0.8)
            elif kind < 0.42:
                self.work()
            elif kind < 0.45 and c.leaders():
                c.step(rng.choice(c.leaders()), ev.AgeRequested())
            elif kind < 0.47 and c.leaders():
                self.change_role()
            elif kind < 0.55 and c.leaders():
                c.read(rng.choice(c.leaders()))
            elif kind < 0.75:
                for _ in range(rng.randrange(1 + min(10, len(c.messages)))):
                    if c.messages:
                        c.hand_over(c.messages.pop(rng.randrange(min(3, len(c.messages)))))
            elif kind < 0.8:
                c.deliver()
            else:
                self.fault()
        c.check_logs()
        self.heal()

    # -- the end

    def heal(self) -> None:
        """Stop all faults, and wait until there is one leader, every request has its outcome and all logs are equal."""
        c = self.cluster
        c.heal()
        for id in c.nodes:
            if id in c.down:
                c.restart(id)
            c.release(id)
        for one in c.nodes:
            for other in c.nodes:
                if one < other:
                    c.disconnect(one, other)
                    c.connect(one, other)
        for _ in range(40):
            c.advance(500)
            self.outcomes()
            if self.is_settled():
                break
            if len(c.leaders()) == 1:
                for client in list(self.clients):
                    for request in client.waiting:
                        self.ask(request, c.leaders()[0])
        self.outcomes()
        c.advance(500)
        assert len(c.leaders()) == 1, "a leader emerges"
        assert c.nodes[c.leaders()[0]].configuration.is_voter(c.leaders()[0]), "no learner leads"
        assert not [r for client in self.clients for r in client.waiting], "every request has its outcome"
        last = c.nodes[c.leaders()[0]].log.last_index
        assert {node.commit_index for node in c.nodes.values()} == {last}, "all is committed everywhere"
        logs = [[batch.data for batch in c.log(id)] for id in c.nodes]
        assert logs == [logs[0]] * len(logs), "all logs are the same"
        assert logs[0] == [batch.data for batch in c.disks[1].batches], "and are what the disks hold"
        ages = {node.log.summary.age_ns for node in c.nodes.values()}
        assert len(ages) == 1, "a log is as old on all nodes"
        assert ages.pop() <= c.now, "and never older than the time that has passed"
        c.check_logs()
        self.check_requests()

    def is_settled(self) -> bool:
        """Return whether one server leads, every request has its outcome and every server has committed the whole log."""
        c = self.cluster
        if len(c.leaders()) != 1 or any(client.waiting for client in self.clients):
            return False
        leader = c.nodes[c.leaders()[0]]
        if leader.configuration.is_changing or not leader.configuration.is_voter(leader.id):
            return False
        last = leader.log.last_index
        return all(node.commit_index == last for node in c.nodes.values())

    def check_requests(self) -> None:
        """Check that each request was applied once, or at most once if its outcome is unknown.

        Also check the order within each session, and that the conditions were true.
        """
        log = self.cluster.log(1)
        payloads = self.cluster.payloads(1)
        assert len(payloads) == len(set(payloads)), "nothing stands in the log twice"
        there = set(payloads)
        last_sequence: dict[int, int] = {}
        last_user = (0, 0)
        by_payload = {request.payloads: request for request in self.requests}
        for batch in log:
            if batch.session:
                assert batch.sequence == last_sequence.get(batch.session, 1), (
                    "a session's entries stand in order"
                )
                last_sequence[batch.session] = batch.sequence + batch.count
                request = by_payload[tuple(bytes(payload) for payload in batch.payloads())]
                assert request.condition in (None, last_user), "a condition held where its entries stand"
                assert not request.failed, "what was said to have failed is not in the log"
                last_user = (batch.last_index, batch.term)
        for request in self.requests:
            if self.done(request):
                assert there.issuperset(request.payloads), "what was acknowledged is in the log"


def digest(seed: int, steps: int = 200) -> str:
    """Return a digest of all effects of a run and of the bytes of all batches."""
    WatchedCluster.digest = hashlib.sha256()
    Run(seed, WatchedCluster).go(steps)
    return WatchedCluster.digest.hexdigest()


if __name__ == "__main__":
    sys.stdout.write(digest(int(sys.argv[1])))
