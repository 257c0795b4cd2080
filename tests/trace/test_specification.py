"""Tests of the executable specification. It accepts the steps of nodes and rejects invalid ones."""

import contextlib
import copy
from collections.abc import Callable, Iterator
from functools import cache

import msgspec
import pytest

from tests.raft.core import cluster as cores
from tests.raft.node.simulated.power_failures import append_under_faults
from totora.raft.core import effects as fx
from totora.raft.core import events as ev
from totora.raft.core.configuration import Change
from totora.raft.core.messages import AppendAccepted, AppendEntries
from totora.sim.cluster import Cluster
from totora.sim.world import World
from totora.trace.records import (
    BatchRef,
    Crashed,
    Header,
    Record,
    Started,
    Step,
    dump_record,
    numbered_trace,
)
from totora.trace.spec.specification import Specification, Violation


def record_run(seed: int, rounds: int = 60) -> list[Record]:
    """Return the trace of a run with many faults. The trace is checked during the run."""
    world = World(seed)
    records: list[Record] = [Header(sorted(world.nodes))]
    specification = Specification(world.nodes)

    def record(record: Record) -> None:
        records.append(record)
        specification.check(record)

    world.record = record
    append_under_faults(world, rounds=rounds)
    return records


def check(records: list[Record]) -> Specification:
    header = records[0]
    assert isinstance(header, Header)
    specification = Specification(header.voters)
    for record in records:
        specification.check(record)
    return specification


@pytest.mark.slow
@pytest.mark.parametrize("seeds", [range(n, n + 10) for n in range(0, 30, 10)], ids=str)
def test_every_step_of_every_node_is_allowed(seeds: range) -> None:
    """The runs have crashes at any point, partitions and reset connections."""
    for seed in seeds:
        record_run(seed)


@pytest.mark.slow
def test_trace_from_a_file_is_checked_like_the_run_itself() -> None:
    """The file contains all data that the specification checks."""
    records = record_run(3)
    lines = [dump_record(record) for record in records]
    restored = [record for _, record in numbered_trace(lines)]
    assert [dump_record(record) for record in restored] == lines
    assert check(restored).committed_index == check(records).committed_index > 10


@pytest.mark.parametrize(
    ("lines", "why"),
    [
        (['{"type":"crashed","t_ns":1,"node":1,"how":"kill"}'], "begins with its header"),
        (['{"type":"header","voters":[1],"version":2}'], "version 2"),
        (['{"type":"header","voters":[1]}', "", '{"type":"stepped"}'], "line 3"),
        (
            ['{"type":"header","voters":[1]}', '{"type":"crashed","t_ns":1,"node":1,"how":"boredom"}'],
            "line 2",
        ),
    ],
)
def test_malformed_trace_reports_position(lines: list[str], why: str) -> None:
    with pytest.raises(ValueError, match=why):
        list(numbered_trace(lines))


# -- invalid traces: each has one change to a valid trace


TAMPERINGS: list[Callable[[list[Record]], None]] = []


def tampering(change: Callable[[list[Record]], None]) -> Callable[[list[Record]], None]:
    TAMPERINGS.append(change)
    return change


def steps(records: list[Record], event: str | None = None, message: str | None = None) -> Iterator[Step]:
    for record in records:
        if not isinstance(record, Step) or event not in (None, record.event):
            continue
        if message is None or (record.message or {}).get("type") == message:
            yield record


@tampering
def votes_twice(records: list[Record]) -> None:
    step = next(step for step in steps(records, "received", "RequestVote") if step.voted_for == step.sender)
    step.voted_for = 6 - step.node - (step.sender or 0)


@tampering
def votes_without_being_asked(records: list[Record]) -> None:
    step = next(
        step for step in steps(records, "tick") if step.role != "candidate" and step.voted_for is None
    )
    step.voted_for = step.node


@tampering
def hands_over_without_leading(records: list[Record]) -> None:
    step = next(step for step in steps(records) if step.role == "follower")
    step.sent.append((6 - step.node, {"type": "TimeoutNow", "term": step.term, "leader_id": step.node}))


@tampering
def transfers_to_lagging_node(records: list[Record]) -> None:
    step = next(step for step in steps(records, "proposed") if step.role == "leader" and step.wrote)
    step.sent.append((1 + step.node % 3, {"type": "TimeoutNow", "term": step.term, "leader_id": step.node}))


@tampering
def fakes_transfer(records: list[Record]) -> None:
    step = next(step for step in steps(records) if step.role == "candidate" and step.sent)
    for _, message in step.sent:
        message["transfer"] = True


@tampering
def falls_back_a_term(records: list[Record]) -> None:
    next(step for step in steps(records) if step.term > 1).term -= 1


@tampering
def skips_a_term(records: list[Record]) -> None:
    next(step for step in steps(records, "received", "PreVoteAccepted") if step.role == "candidate").term += 1


@tampering
def leads_without_votes(records: list[Record]) -> None:
    next(step for step in steps(records) if step.role == "candidate").role = "leader"


@tampering
def leads_from_following(records: list[Record]) -> None:
    next(step for step in steps(records) if step.role == "follower").role = "leader"


@tampering
def stands_without_an_election(records: list[Record]) -> None:
    next(step for step in steps(records) if step.role == "follower").role = "candidate"


@tampering
def commits_too_early(records: list[Record]) -> None:
    step = next(step for step in steps(records) if step.role == "leader" and step.wrote is not None)
    step.commit_index = step.last_index


@tampering
def commits_without_leader_notice(records: list[Record]) -> None:
    step = next(
        step for step in steps(records, "persisted") if step.role == "follower" and step.last_index > 2
    )
    step.commit_index += 1


@tampering
def commits_backwards(records: list[Record]) -> None:
    before: dict[int, int] = {}
    for step in steps(records):
        if before.get(step.node) == step.commit_index > 1:
            step.commit_index -= 1
            return
        before[step.node] = step.commit_index


@tampering
def appends_unsent_entries(records: list[Record]) -> None:
    step = next(
        step for step in steps(records, "received", "AppendEntries") if step.wrote and step.wrote.batches
    )
    assert step.wrote is not None
    ref = step.wrote.batches[0]
    step.wrote.batches[0] = BatchRef(ref.first_index, ref.last_index, ref.term, ref.kind, ref.checksum ^ 1)


@tampering
def activates_unsupported_version(records: list[Record]) -> None:
    append = [
        step.wrote.batches
        for step in steps(records)
        if step.role == "leader" and step.wrote and step.wrote.batches
    ][-1]
    append[0] = msgspec.structs.replace(append[0], machine_version=append[0].machine_version + 1)


@tampering
def appends_beyond_its_end(records: list[Record]) -> None:
    step = next(
        step for step in steps(records) if step.role == "leader" and step.wrote and step.wrote.batches
    )
    assert step.wrote is not None
    ref = step.wrote.batches[0]
    step.wrote.batches[0] = BatchRef(
        ref.first_index + 1, ref.last_index + 1, ref.term, ref.kind, ref.checksum
    )


@tampering
def forgets_to_write_its_vote(records: list[Record]) -> None:
    step = next(
        step
        for step in steps(records, "received", "RequestVote")
        if step.voted_for == step.sender and step.wrote and step.wrote.hard_state
    )
    assert step.wrote is not None
    step.wrote.hard_state = None


@tampering
def removes_without_a_conflict(records: list[Record]) -> None:
    """Remove all uncommitted entries before new ones are appended."""
    committed: dict[int, int] = {}
    for step in steps(records):
        known = committed.get(step.node, 0)
        wrote = step.wrote if step.role == "follower" else None
        if (
            wrote
            and wrote.batches
            and wrote.truncate_after is None
            and known < wrote.batches[0].first_index - 1
        ):
            wrote.truncate_after = known
            return
        committed[step.node] = step.commit_index


@tampering
def leader_removes(records: list[Record]) -> None:
    step = next(
        step for step in steps(records) if step.role == "leader" and step.wrote and step.last_index > 4
    )
    assert step.wrote is not None
    step.wrote.truncate_after = step.last_index - 2


@tampering
def receives_unsent_message(records: list[Record]) -> None:
    step = next(steps(records, "received", "AppendAccepted"))
    assert step.message is not None
    step.message["match_index"] += 1


@tampering
def acknowledges_too_much(records: list[Record]) -> None:
    step = next(step for step in steps(records, "received", "AppendEntries") if step.sent)
    step.sent[0][1]["match_index"] = step.last_index + 7


@tampering
def sends_missing_entries(records: list[Record]) -> None:
    for step in steps(records):
        for _, message in step.sent:
            if message["type"] == "AppendEntries" and message["batches"]:
                ref = message["batches"][0]
                message["batches"][0] = BatchRef(ref.first_index, ref.last_index, ref.term, 9, ref.checksum)
                return


@tampering
def claims_to_hold_more(records: list[Record]) -> None:
    step = next(step for step in steps(records) if step.sent and step.sent[0][1]["type"] == "RequestVote")
    step.sent[0][1]["last_log_index"] += 3


@tampering
def grants_vote_to_two(records: list[Record]) -> None:
    for step in steps(records, "received", "RequestVote"):
        if step.sent and step.sent[0][1]["type"] == "VoteAccepted":
            step.sent.append((6 - step.node - step.sent[0][0], dict(step.sent[0][1])))
            return


@tampering
def gives_out_a_stale_read(records: list[Record]) -> None:
    step = next(step for step in steps(records) if step.reads and step.reads[0][1] > 3)
    step.reads[0] = step.reads[0][0], 1


@tampering
def answers_a_read_before_anyone_followed(records: list[Record]) -> None:
    asked: dict[tuple[int, str], Step] = {}
    for step in steps(records):
        if step.event == "read_requested" and step.key:
            asked[step.node, step.key] = step
        for key, read_index in step.reads:
            first = asked[step.node, key]
            if first is not step and first.role == "leader" and first.commit_index == read_index:
                step.reads.remove((key, read_index))
                first.reads.append((key, read_index))
                return


@tampering
def answers_a_read_twice(records: list[Record]) -> None:
    step = next(step for step in steps(records) if step.reads)
    step.reads.append(step.reads[0])


@tampering
def loses_what_was_durable(records: list[Record]) -> None:
    restart = next(r for r in records if isinstance(r, Started) and len(r.log) > 3)
    del restart.log[-3:]


@tampering
def forgets_its_term(records: list[Record]) -> None:
    next(r for r in records if isinstance(r, Started) and r.term > 1).term -= 1


@tampering
def recovers_unwritten_state(records: list[Record]) -> None:
    restart = next(r for r in records if isinstance(r, Started) and len(r.log) > 3)
    last = restart.log[-1]
    restart.log.append(BatchRef(last.last_index + 1, last.last_index + 1, last.term, 2, 99))


@tampering
def sends_before_sync(records: list[Record]) -> None:
    """Remove the completion of the write of a vote, so that the vote counts before it is durable."""
    vote = next(s for s in steps(records, "received", "RequestVote") if s.voted_for == s.sender and s.wrote)
    assert vote.wrote is not None
    durable = next(
        s for s in steps(records, "persisted") if s.node == vote.node and (s.token or 0) >= vote.wrote.token
    )
    records.remove(durable)


@tampering
def acts_after_its_crash(records: list[Record]) -> None:
    crash = next(r for r in records if isinstance(r, Crashed))
    last = next(s for s in steps(records) if s.node == crash.node)
    records.insert(records.index(crash) + 1, last)


@cache
def valid_trace(seed: int) -> list[Record]:
    """Return a valid trace. The tests share it and change copies of it."""
    return record_run(seed, 100)


@pytest.mark.slow
@pytest.mark.parametrize("tamper", TAMPERINGS, ids=lambda tamper: tamper.__name__)
def test_invalid_steps_are_rejected(tamper: Callable[[list[Record]], None]) -> None:
    """The test uses the first trace in which the change is possible."""
    for records in map(valid_trace, range(3, 13)):
        tampered = copy.deepcopy(records)
        with contextlib.suppress(StopIteration):
            tamper(tampered)
        if tampered == records:
            continue
        with pytest.raises(Violation) as caught:
            check(tampered)
        assert caught.value.rule
        assert "node" in str(caught.value)
        return
    pytest.fail("no trace has a place for it")


@pytest.mark.slow
def test_stale_leader_may_lack_later_commits() -> None:
    """Its votes were delayed for a long time. It leads for a moment in an earlier term and lacks the newest entry."""
    led: set[tuple[int, int]] = set()

    def record(record: Record) -> None:
        if isinstance(record, Step) and record.role == "leader":
            led.add((record.node, record.term))

    with Cluster(3, seed=1, record=record) as cluster:
        old = cluster.start().leader()
        voter, late = sorted(cluster.settle().others(old))
        for id in (old, voter):
            back = cluster.world.network.link(cluster.host(id).name, cluster.host(late).name)
            back.delay_ns = 200_000_000, 200_000_000
        cluster.spawn(lambda node: node.transfer(late), at=old)
        cluster.expect(lambda: cluster.role(late) == "candidate", "it asks for votes", within=60)
        cluster.kill(old)
        cluster.expect(lambda: cluster.status(voter).term == cluster.status(late).term, "it gets a vote")
        cluster.pause(late).start(old)
        new = cluster.expect(
            lambda: next((id for id in (old, voter) if cluster.role(id) == "leader"), None),
            "another is elected",
            within=60,
        )
        cluster.propose("since", at=new)
        assert cluster.status(late).term < cluster.status(new).term
        cluster.resume(late).settle()
        assert (late, cluster.status(new).term - 1) in led
        assert cluster.values(late) == ["since"]


def test_6_4_1_lease_may_answer_duplicate_read_first() -> None:
    """Over UDP a read request is repeated with the same key.

    Both responses are valid for the first copy, even if more entries were committed in between.
    """
    lease_ms = 100
    c = cores.Cluster(is_founded=True, record=Specification(range(1, 4)).check)
    c.elect(1)
    c.step(
        1,
        ev.ChangeRequested(
            c.key(), Change(basis=c.nodes[1].configuration.version, lease_ns=lease_ms * cores.MS)
        ),
    )
    c.advance(lease_ms)
    committed = c.nodes[1].commit_index
    c.propose(1, b"x")
    c.advance(lease_ms, deliver=False)
    before = c.leader(1).round

    key = c.read(1, leased=True)
    assert c.found(1, fx.ReadReady) == [], "the lease is over, so a round confirms it"
    c.deliver(lambda e: isinstance(e.message, AppendEntries | AppendAccepted) and e.message.round <= before)
    assert c.nodes[1].commit_index == committed + 1
    c.step(1, ev.ReadRequested(key, leased=True))
    assert c.found(1, fx.ReadReady) == [fx.ReadReady(key, committed + 1)], "late answers renewed the lease"
    c.deliver()
    assert c.found(1, fx.ReadReady)[1:] == [fx.ReadReady(key, committed)]
