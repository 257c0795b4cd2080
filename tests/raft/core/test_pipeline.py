"""Tests of pipelining (thesis 10.2.2): probes, the window, older entries from storage, and hints that skip whole terms."""

from dataclasses import replace

import pytest

from totora.config import Settings
from totora.raft.core import effects as fx
from totora.raft.core import events as ev
from totora.raft.core import log as log_module
from totora.raft.core import progress as progress_module
from totora.raft.core import replication
from totora.raft.core.batch import join_payloads
from totora.raft.core.effects import HardState
from totora.raft.core.messages import AppendAccepted, AppendEntries, AppendRejected
from totora.raft.core.progress import APPEND_BYTES_MAX, IN_FLIGHT_MESSAGES_MAX, Progress

from .cluster import MS, Cluster, entry, terms

WINDOW = Settings().in_flight_limit_bytes


def elected_cluster(**changed: object) -> Cluster:
    c = Cluster(is_founded=True, settings=replace(Settings(), **changed))  # type: ignore[arg-type]
    c.elect(1)
    return c


def data(c: Cluster, to: int) -> list[AppendEntries]:
    """Return the messages with entries that are in transit."""
    return [
        e.message
        for e in c.in_flight(AppendEntries, to)
        if isinstance(e.message, AppendEntries) and e.message.batches
    ]


# -- Progress


def test_probing_sends_one_message_at_a_time() -> None:
    """This applies until the leader knows that the follower's log matches."""
    progress = Progress(next_index=5)
    assert progress.may_send(WINDOW)
    progress.sent(9, 100, now=0)
    assert not progress.may_send(WINDOW)
    assert (progress.next_index, progress.has_in_flight) == (5, True)


def test_window_limits_messages() -> None:
    """The limit is 256 messages without a response."""
    progress = Progress(next_index=1, phase="stream")
    for index in range(1, IN_FLIGHT_MESSAGES_MAX + 1):
        assert progress.may_send(WINDOW)
        progress.sent(index, 1, now=0)
    assert not progress.may_send(WINDOW)
    progress.matched(1, now=7)
    assert (progress.may_send(WINDOW), progress.progress_ns, progress.match_index) == (True, 7, 1)


def test_window_limits_bytes() -> None:
    """The limit is 16 MiB without a response."""
    progress = Progress(next_index=1, phase="stream")
    progress.sent(1, WINDOW, now=3)
    assert (progress.may_send(WINDOW), progress.progress_ns) == (False, 3)
    progress.matched(1, now=4)
    assert (progress.may_send(WINDOW), progress.in_flight_bytes, progress.has_in_flight) == (True, 0, False)


def test_match_index_never_falls_and_next_index_stays_above_it() -> None:
    """Figure 2, volatile state on leaders: match_index increases monotonically."""
    progress = Progress(next_index=1, phase="stream")
    progress.matched(5, now=1)
    progress.matched(3, now=2)
    assert (progress.match_index, progress.next_index, progress.progress_ns) == (5, 6, 1)
    progress.probe(2)
    assert (progress.match_index, progress.next_index, progress.phase) == (5, 6, "probe")


def test_probing_resets_window() -> None:
    """Messages in transit may be lost."""
    progress = Progress(next_index=1, phase="stream")
    progress.sent(1, 10, now=0)
    progress.sent(2, 10, now=0)
    progress.reading = True
    progress.probe(1)
    assert (progress.may_send(WINDOW), progress.in_flight_bytes, progress.has_in_flight) == (True, 0, False)


# -- the window in a cluster


def test_appends_are_pipelined() -> None:
    """Ten requests cause ten messages to each follower, and none is delivered yet."""
    c = elected_cluster()
    for n in range(10):
        c.propose(1, b"%d" % n)
    assert [m.prev_log_index for m in data(c, 2)] == list(range(1, 11))


def test_window_closes_and_opens(monkeypatch: pytest.MonkeyPatch) -> None:
    """The window is three messages. Each response lets the leader send all waiting entries in one message."""
    monkeypatch.setattr(progress_module, "IN_FLIGHT_MESSAGES_MAX", 3)
    c = elected_cluster()
    for n in range(10):
        c.propose(1, b"%d" % n)
    assert len(data(c, 2)) == 3
    c.drop(lambda e: e.to != 2)
    first, *rest = data(c, 2)
    c.drop()
    c.receive(2, 1, first)
    c.deliver(lambda e: e.sender == 2)
    (following,) = data(c, 2)
    assert (following.prev_log_index, len(following.batches)) == (4, 7)
    for message in rest:
        c.receive(2, 1, message)
    c.deliver()
    assert c.payloads(2) == [b"%d" % n for n in range(10)]


def test_datagram_window_is_smaller() -> None:
    """The buffer of a socket is limited.

    With batches of 40 KiB, the bytes without a response exceed the setting by one batch at most.
    """
    c = elected_cluster(transport="udp")
    for _ in range(8):
        c.propose(1, bytes(40 << 10))
    assert len(data(c, 2)) == 4
    in_flight_bytes = sum(len(batch.data) for message in data(c, 2) for batch in message.batches)
    assert c.settings.in_flight_limit_bytes < in_flight_bytes < c.settings.in_flight_limit_bytes + (44 << 10)
    c.deliver()
    assert len(c.payloads(2)) == 8


def test_message_size_is_limited_except_for_single_batch() -> None:
    """Of batches of 0.4 MiB, two fit into a message. A batch of 2 MiB is sent alone."""
    c = elected_cluster()
    c.disconnect(1, 2)
    for size in (4, 4, 4, 20, 4):
        c.propose(1, b"x" * (size * APPEND_BYTES_MAX // 10))
    c.connect(1, 2)
    c.deliver()
    counts = []
    c.disconnect(1, 2)
    c.connect(1, 2)
    leader = c.leader(1)
    leader.progress[2] = Progress(next_index=2, phase="stream")
    c.propose(1, b"y")
    for message in data(c, 2):
        counts.append(len(message.batches))
        size_bytes = sum(len(b.data) for b in message.batches)
        assert size_bytes <= APPEND_BYTES_MAX or len(message.batches) == 1
    assert counts == [2, 1, 1, 2]


def test_lossy_transport_retransmits() -> None:
    """With UDP, the leader sends entries again that have no response for two heartbeats."""
    c = elected_cluster(transport="udp")
    c.propose(1, b"x")
    c.propose(1, b"y")
    c.drop()
    c.advance(c.settings.retransmit_ns / MS + 2 * c.settings.heartbeat_ns / MS)
    assert c.payloads(2) == [b"x", b"y"]


def test_reliable_transport_does_not_retransmit() -> None:
    """With TCP, the leader waits for a slow response as long as the link is up."""
    c = elected_cluster()
    c.propose(1, b"x")
    c.drop(lambda e: e.to == 3)
    waiting = c.drop()
    for _ in range(8):
        c.tick(1)
        assert data(c, 2) == []
        c.deliver()
    for envelope in waiting:
        c.hand_over(envelope)
    assert c.payloads(2) == [b"x"]


# -- hints


def rounds_to_agree(leader_log: list[int], follower_log: list[int], term: int) -> int:
    """Return the number of AppendEntries that the follower of a new leader refuses until the logs match."""
    hard_states = {1: HardState(term), 2: HardState(term), 3: HardState(term)}
    c = Cluster(logs={1: leader_log, 2: leader_log, 3: follower_log}, hard_states=hard_states)
    c.partition([1, 2], [3])
    c.elect(1)
    c.drop()
    c.heal()
    refused = 0
    c.advance(c.settings.heartbeat_ns / MS, deliver=False)
    c.now += 1
    if not c.in_flight(AppendEntries, to=3):
        c.tick(1)
    while c.messages:
        envelope = c.messages.pop(0)
        refused += isinstance(envelope.message, AppendRejected)
        c.hand_over(envelope)
    assert terms(c.log(3)) == [*leader_log, c.nodes[1].current_term]
    return refused


def test_5_3_hints_skip_missing_entries() -> None:
    """A follower that lacks a thousand entries refuses once."""
    assert rounds_to_agree([1] * 1_000, [1], term=1) == 1


def test_5_3_hints_skip_whole_terms() -> None:
    """The follower has a hundred entries of each of three wrong terms.

    It refuses once for each pair of terms, not for each entry.
    """
    assert rounds_to_agree([1] + [5] * 100, [1] + [2] * 100 + [3] * 100 + [4] * 100, term=5) == 1
    interleaved = rounds_to_agree(
        [1] * 5 + [3] * 50 + [5] * 50 + [7] * 50, [1] * 5 + [2] * 50 + [4] * 50 + [6] * 50, term=7
    )
    assert interleaved <= 4


def test_rejection_below_match_index_is_ignored() -> None:
    """The acknowledgement of the same entries arrived before the refusal."""
    c = elected_cluster()
    c.propose(1, b"x")
    c.deliver()
    assert c.receive(1, 2, AppendRejected(1, 1, 2, 1, 1, c.leader(1).round)) == []
    assert c.leader(1).progress[2].phase == "stream"


def test_rejection_of_earlier_probe_is_ignored() -> None:
    """During a probe, only the response to the current probe counts."""
    c = Cluster(logs={1: [1, 1, 1, 2], 2: [1, 1, 1, 2], 3: [1]})
    c.partition([1, 2], [3])
    c.elect(1)
    leader, term = c.leader(1), c.nodes[1].current_term
    before = leader.progress[3].next_index
    assert c.receive(1, 3, AppendRejected(term, 1, before - 3, 1, 1, 1)) == []
    assert leader.progress[3].next_index == before


def test_non_member_responses_are_ignored() -> None:
    """The messages are acknowledgements, refusals, entries from storage and link events."""
    c = elected_cluster()
    assert c.receive(1, 9, AppendAccepted(1, 1, 1, 1)) == []
    assert c.receive(1, 9, AppendRejected(1, 1, 1, 0, 0, 1)) == []
    assert c.step(1, ev.EntriesRead(9, ())) == []
    assert c.step(1, ev.LinkUp(9, b"9" * 16)) == []


# -- entries from storage


def far_behind(monkeypatch: pytest.MonkeyPatch) -> Cluster:
    """Return a cluster in which server 3 lacks a hundred entries that the leader no longer has in memory.

    The leader is reading them from disk.
    """
    monkeypatch.setattr(log_module, "TAIL_BYTES_MAX", 1_000)
    monkeypatch.setattr(replication, "APPEND_BYTES_MAX", 2_000)
    c = elected_cluster()
    c.disconnect(1, 3)
    for n in range(100):
        c.propose(1, b"%d" % n)
        c.deliver()
    assert c.nodes[1].log.tail_bytes <= 2_000
    c.holds_reading = True
    c.connect(1, 3)
    c.deliver()
    return c


def test_evicted_entries_are_read_from_storage(monkeypatch: pytest.MonkeyPatch) -> None:
    """The leader reads one range at a time, each from the end of the previous one, until the follower has all entries."""
    c = far_behind(monkeypatch)
    ((id, wanted),) = c.reading
    assert (id, wanted) == (1, fx.ReadEntries(3, 2, 101, 2_000))
    reads = 0
    while c.reading:
        assert len(c.reading) == 1
        c.answer_reading_once()
        c.deliver()
        reads += 1
    assert c.payloads(3) == [b"%d" % n for n in range(100)]
    assert 3 <= reads < 20


def test_replication_waits_for_storage_read(monkeypatch: pytest.MonkeyPatch) -> None:
    """The leader sends a new entry only to the other follower. Heartbeats continue."""
    c = far_behind(monkeypatch)
    c.propose(1, b"new")
    assert data(c, 3) == []
    assert len(data(c, 2)) == 1
    c.tick(1)
    assert len(c.in_flight(AppendEntries, to=3)) == 1


def test_storage_read_after_link_loss_is_harmless(monkeypatch: pytest.MonkeyPatch) -> None:
    """The new link causes the same read again. The leader sends the result that arrives first and ignores the other."""
    c = far_behind(monkeypatch)
    c.disconnect(1, 3)
    c.connect(1, 3)
    assert len(c.reading) == 2
    c.answer_reading_once()
    assert len(data(c, 3)) == 1
    c.answer_reading_once()
    assert len(data(c, 3)) == 1
    c.holds_reading = False
    c.deliver()
    assert c.payloads(3) == c.payloads(1)


def test_outdated_storage_read_is_not_sent(monkeypatch: pytest.MonkeyPatch) -> None:
    """The entries have another index or term, or there are none. The leader sends nothing and reads again."""
    c = far_behind(monkeypatch)
    wanted = c.reading[0][1]
    for batches in ((), tuple(c.disks[1].batches[50:52]), (entry(2, 9),)):
        effects = c.step(1, ev.EntriesRead(3, batches))
        assert effects == [wanted]
    c.holds_reading = False
    c.answer_reading()
    c.deliver()
    assert c.payloads(3) == c.payloads(1)


def test_storage_read_of_former_leader_is_ignored(monkeypatch: pytest.MonkeyPatch) -> None:
    """The server follows another leader now."""
    c = far_behind(monkeypatch)
    c.elect(2)
    assert c.step(1, ev.EntriesRead(3, tuple(c.disks[1].batches[1:3]))) == []


def test_heartbeat_below_log_start_has_no_previous_entry() -> None:
    """The last entry that the follower is known to hold is compacted on the leader, so the heartbeat contains index 0, which
    matches any log.

    The leader probes a follower that may hold the first entry of its log (10.2).
    """
    c = Cluster(logs={1: [1, 1, 1], 2: [1, 1, 1], 3: [1, 1, 1]})
    recovered = c.disks[1].recover()
    recovered.base_index, recovered.base_term, recovered.commit_index = 2, 1, 2
    recovered.runs, recovered.tail = [(3, 1)], recovered.tail[2:]
    c.disks[1].recover = lambda: recovered  # type: ignore[method-assign]
    c.crash(1)
    c.restart(1)
    c.elect(1, quietly=True)
    c.drop()
    c.tick(1)
    beats = [e.message for e in c.in_flight(AppendEntries) if not e.message.batches]  # type: ignore[union-attr]
    positions = [(m.prev_log_index, m.prev_log_term) for m in beats]  # type: ignore[union-attr]
    assert positions.count((0, 0)) == 2
    assert set(positions) == {(0, 0), (3, 1)}, (
        "and the question whether the new leader's entry fits is asked again"
    )


def test_entries_that_are_slow_to_arrive_are_not_sent_again() -> None:
    """A stream loses no data. While a large message is in transit, each heartbeat repeats only a small probe."""
    c = Cluster(logs={1: [1, 1, 4], 2: [1, 1, 4], 3: [1]})
    c.elect(1, quietly=True)
    for _ in range(20):
        c.tick(1)
    calls = [e.message for e in c.in_flight(AppendEntries) if e.to == 3]
    assert sum(bool(m.batches) for m in calls) == 1  # type: ignore[union-attr]
    assert len(calls) > 20


def test_lost_response_to_a_probe_does_not_block_the_window():
    """A heartbeat confirms the position instead, so the entries of the probe must be sent again."""
    follower = Progress(next_index=5, match_index=4)
    follower.sent(9, size_bytes=1_000, now=0)
    follower.confirmed()
    assert follower.may_send(window_bytes=500)
    follower.sent(9, size_bytes=1_000, now=1)
    assert not follower.may_send(window_bytes=500)


# -- groups of proposals


def propose_together(c: Cluster, id: int, *sequences: int, size_bytes: int = 1) -> list[fx.Effect]:
    body = join_payloads([bytes(size_bytes)])
    return c.step(id, ev.ProposedTogether([ev.Proposed(c.key(), 7, each, 1, 0, body) for each in sequences]))


def test_group_shares_one_write_and_one_message() -> None:
    """Each proposal has its own response: the third one repeats the first, and the fourth leaves a gap."""
    c = elected_cluster()
    effects = propose_together(c, 1, 1, 2, 1, 9, 3)
    (write,) = [each for each in effects if isinstance(each, fx.Persist)]
    assert [batch.sequence for batch in write.batches] == [1, 2, 3]
    first = write.batches[0].first_index
    assert [message.batches for peer in (2, 3) for message in data(c, peer)] == [write.batches] * 2
    answers = [each for each in effects if isinstance(each, fx.Append | fx.Refused)]
    outcomes = [each.reason if isinstance(each, fx.Refused) else each.first_index for each in answers]
    assert outcomes == [first, first + 1, first, "gap", first + 2]


def test_group_respects_the_size_of_a_message() -> None:
    c = elected_cluster()
    propose_together(c, 1, 1, 2, 3, size_bytes=APPEND_BYTES_MAX // 3)
    assert [len(message.batches) for message in data(c, 2)] == [2, 1]


def test_follower_refuses_each_proposal_of_a_group() -> None:
    effects = propose_together(elected_cluster(), 2, 1, 2)
    assert [each.reason for each in effects] == ["not_leader"] * 2
