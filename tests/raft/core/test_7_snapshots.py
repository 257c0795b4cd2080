"""Tests of snapshots and log compaction (section 7 and thesis, chapter 5)."""

from types import SimpleNamespace

import msgspec
import pytest

from totora.errors import ProtocolError
from totora.raft.core import effects as fx
from totora.raft.core import events as ev
from totora.raft.core import membership, progress
from totora.raft.core.batch import Batch, Kind, join_payloads
from totora.raft.core.effects import HardState
from totora.raft.core.messages import (
    AppendAccepted,
    AppendEntries,
    AppendRejected,
    InstallSnapshot,
    RequestChunk,
)
from totora.raft.core.roles import Leader
from totora.raft.core.snapshots import STALL_TIMEOUTS
from totora.raft.core.summary import LogSummary, Snapshot

from .cluster import MS, Cluster, chosen, entry, founded, noop, sent, terms
from .snapshots import PAYLOAD, STEP_BYTES, cluster, fill, left_behind

KEY = ("test", 5)


# -- taking them


def test_7_snapshot_is_due_at_each_threshold() -> None:
    """The marks depend only on the log, so all servers take snapshots at the same positions and with the same summary."""
    c = cluster()
    fill(c, 8)
    positions = [[(at.index, at.term) for at in c.found(id, fx.SnapshotDue)] for id in (1, 2, 3)]
    assert positions[0] == positions[1] == positions[2]
    assert len(positions[0]) == 3
    summaries = {at.summary.encode() for id in (1, 2, 3) for at in c.found(id, fx.SnapshotDue)}
    assert len(summaries) == 3


def test_7_threshold_counts_only_when_committed() -> None:
    """A snapshot contains only committed entries. If several marks are committed at once, the last one counts."""
    c = cluster()
    c.partition([1], [2, 3])
    for _ in range(6):
        c.propose(1, PAYLOAD)
    c.deliver()
    assert not c.found(1, fx.SnapshotDue)
    c.heal()
    c.disconnect(1, 2)
    c.connect(1, 2)
    c.deliver()
    assert len(c.found(1, fx.SnapshotDue)) == 1
    assert c.found(1, fx.SnapshotDue)[0].index == c.nodes[1].log.last_index - 1


def test_7_snapshot_is_due_by_log_age() -> None:
    """The timestamps in the log define its age. An append that crosses a multiple of the step is a mark."""
    c = cluster(snapshot_s=60.0)
    start = c.now
    for minutes in (1, 1, 2, 2, 3):
        c.now = start + minutes * 60_000 * MS
        c.propose(1, b"x")
        c.deliver()
    first = c.nodes[1].log.last_index - 4
    assert [at.index for at in c.found(1, fx.SnapshotDue)] == [first, first + 2, first + 4]


def test_7_large_state_is_snapshotted_less_often(monkeypatch: pytest.MonkeyPatch) -> None:
    """Snapshots must not be the largest part of all writes. The remaining marks are a subset of those for a small state."""
    monkeypatch.setattr("totora.raft.core.state.SNAPSHOT_BYTES", 2 * STEP_BYTES)
    c = cluster()
    fill(c)
    c.take_snapshot(1, 8 * STEP_BYTES)
    fill(c, 40)
    often, seldom = ({at.index for at in c.found(id, fx.SnapshotDue)} for id in (2, 1))
    assert seldom < often
    assert 2 * len(seldom) < len(often)


def test_7_snapshot_excludes_uncommitted_configuration() -> None:
    """The snapshot ends before the uncommitted configuration and contains the previous one (`config_rolled_back`)."""
    summary = LogSummary(founded(3))
    moved = msgspec.structs.replace(founded(3).members[0], port=99)
    payload = founded(3).with_member(moved).encode()
    changed = Batch.build(Kind.CONFIGURATION, 1, 4, 1, join_payloads([payload]))
    log = [entry(1, 1, PAYLOAD), entry(2, 1, PAYLOAD), entry(3, 1, PAYLOAD)]
    for batch in log:
        summary.append(batch)
    summary.append(changed)
    assert summary.configuration != founded(3)
    assert summary.marked(4, 3, STEP_BYTES, 0) == 3
    upto = LogSummary.decode(summary.upto(3).encode())
    assert upto.configuration == founded(3)
    assert upto.log_bytes == sum(len(batch.data) for batch in log)


def test_7_snapshot_on_request() -> None:
    """The snapshot ends at the commit index and contains no uncommitted entries. Any server can take one of its own state."""
    c = cluster()
    c.propose(1, b"small")
    c.deliver()
    c.partition([1], [2, 3])
    c.propose(1, b"not committed")
    effects = c.step(1, ev.SnapshotRequested(KEY))
    (due,) = chosen(effects, fx.SnapshotDue)
    raft = c.nodes[1]
    assert (due.index, due.term) == (raft.commit_index, raft.current_term)
    assert due.index == raft.log.last_index - 1
    assert due.summary.last_user_index == due.index
    assert due.summary.log_bytes < raft.log.summary.log_bytes
    snapshot = c.take_snapshot(1)
    assert snapshot.last_included_index == due.index
    assert chosen(c.step(3, ev.SnapshotRequested(KEY)), fx.SnapshotDue)
    assert c.take_snapshot(3).last_included_index == c.nodes[3].commit_index


def test_7_requested_snapshot_keeps_schedule() -> None:
    """The next snapshot is due at the same mark as without the request, so that the servers' snapshots stay the same."""
    c = cluster()
    fill(c, 1)
    c.step(1, ev.SnapshotRequested(KEY))
    c.take_snapshot(1)
    fill(c, 4)
    assert [at.index for at in c.found(1, fx.SnapshotDue)][1:] == [
        at.index for at in c.found(2, fx.SnapshotDue)
    ]


def test_7_unchanged_log_reuses_latest_snapshot() -> None:
    """If no entry is committed, there is no snapshot to take."""
    c = cluster()
    fill(c)
    c.step(1, ev.SnapshotRequested(KEY))
    snapshot = c.take_snapshot(1)
    assert c.step(1, ev.SnapshotRequested(KEY)) == [fx.SnapshotUpToDate(KEY, snapshot)]
    new = Cluster(3)
    (refused,) = chosen(new.step(1, ev.SnapshotRequested(KEY)), fx.SnapshotRefused)
    assert (refused.key, "nothing is committed" in refused.why) == (KEY, True)


# -- compaction


def test_7_log_is_compacted_to_older_snapshot() -> None:
    """The newest snapshot may be damaged, so the entries after the previous one are kept."""
    c = cluster()
    fill(c)
    older = c.take_snapshot(1)
    assert c.nodes[1].log.base_index == 0
    fill(c)
    c.take_snapshot(1)
    assert c.nodes[1].log.base_index == older.last_included_index
    assert [each.base_index for each in c.found(1, fx.Compact)] == [older.last_included_index]
    assert c.nodes[1].log.term_at(older.last_included_index) == older.last_included_term
    fill(c)
    c.check_logs()


def test_7_log_can_be_fully_compacted() -> None:
    """The log keeps only the index and term at which it continues."""
    c = cluster()
    fill(c)
    log = c.nodes[1].log
    index, term = log.last_index, log.last_term
    log.compact(index)
    assert (log.base_index, log.base_term, log.last_index, log.last_term) == (index, term, index, term)
    assert (log.term_at(index), log.term_at(index - 1), log.batches_from(index, 1)) == (term, None, None)
    log.append(entry(index + 1, term))
    assert log.term_at(index + 1) == term


def test_7_compaction_waits_for_slightly_lagging_follower() -> None:
    """The follower is behind the two newest snapshots but not behind the third, and its link is up."""
    c = cluster()
    for _ in range(2):
        fill(c)
        c.take_snapshot(1)
    c.cut = {(1, 3)}
    for _ in range(2):
        fill(c)
        c.take_snapshot(1)
    base = c.nodes[1].log.base_index
    assert base == c.leader(1).progress[3].match_index
    c.disconnect(1, 3)
    fill(c)
    c.take_snapshot(1)
    assert c.nodes[1].log.base_index > base, "who is not linked is not waited for"
    c.heal()
    c.connect(1, 3)
    c.deliver()
    assert c.found(3, fx.Fetch), "it gets a snapshot then"


def test_7_stale_snapshot_compacts_nothing() -> None:
    """A snapshot that the server received was installed first."""
    c = cluster()
    fill(c)
    snapshot = c.take_snapshot(1)
    assert c.step(1, ev.Snapshotted(snapshot)) == []


# -- installing them


def test_7_follower_behind_log_start_gets_snapshot() -> None:
    """Then the follower gets the entries after the snapshot. In the end the logs are equal."""
    c = left_behind()
    c.deliver()
    wanted = c.found(3, fx.Fetch)[-1]
    assert wanted == fx.Fetch(1, c.nodes[1].snapshot or wanted.snapshot)
    effects = c.fetch(3)
    persists = chosen(effects, fx.Persist)
    assert [write.base is not None for write in persists] == [True]
    assert chosen(effects, fx.Install) == [fx.Install(wanted.snapshot)]
    c.deliver()
    c.advance(2 * c.settings.heartbeat_s * 1_000)
    assert c.nodes[3].log.base_index == wanted.snapshot.last_included_index
    assert c.nodes[3].commit_index == c.nodes[1].commit_index == c.nodes[3].log.last_index
    assert c.nodes[3].configuration == c.nodes[1].configuration


def test_acknowledgement_waits_for_the_reset_of_the_log():
    c = left_behind()
    c.deliver()
    c.hold(3)
    (reset,) = chosen(c.fetch(3), fx.Persist)
    late = AppendEntries(c.nodes[1].current_term, 1, 0, 0, 1, 1, tuple(c.log(1)[:2]))
    assert [send.after for send in chosen(c.receive(3, 1, late), fx.Send)] == [reset.token]


def test_purged_prev_log() -> None:
    """A `prev_log_index` before the snapshot is no conflict: a delayed message removes nothing (openraft#511, databend#7112)."""
    c = left_behind()
    c.deliver()
    c.fetch(3)
    c.deliver()
    before = list(c.log(3))
    term = c.nodes[1].current_term
    old = AppendEntries(term, 1, 0, 0, 1, 1, tuple(c.log(3)[:2]))
    effects = c.receive(3, 1, old)
    assert not chosen(effects, fx.Persist)
    assert sent(effects) == [(1, AppendAccepted(term, 1, old.batches[-1].last_index, 1))]
    assert c.log(3) == before


def test_7_lost_offer_is_resent() -> None:
    """The next heartbeat repeats the offer of the same snapshot, even if a newer one was taken in the meantime."""
    c = left_behind()
    offered = [e.message for e in c.drop(lambda e: isinstance(e.message, InstallSnapshot))]
    assert len(offered) == 1
    fill(c)
    c.take_snapshot(1)
    c.advance(c.settings.heartbeat_s * 1_000)
    assert c.found(3, fx.Fetch)[-1].snapshot == offered[0].snapshot  # type: ignore[union-attr]
    assert c.nodes[1].offered == {offered[0].snapshot}  # type: ignore[union-attr]


def test_7_snapshot_is_offered_once_despite_appends(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """The follower's log matches, but it receives entries so slowly that the next ones are compacted before they are sent."""
    monkeypatch.setattr(progress, "IN_FLIGHT_MESSAGES_MAX", 2)
    c = cluster()
    for _ in range(4):
        for _ in range(3):
            c.propose(1, PAYLOAD)
            c.deliver(
                lambda e: not (e.to == 3 and isinstance(e.message, AppendEntries) and e.message.batches)
            )
        c.take_snapshot(1)
    c.deliver()
    offers = 0
    for _ in range(50):
        c.propose(1, b"x")
        offers += len(c.in_flight(InstallSnapshot, 3))
        c.deliver()
    assert offers == 0, "it fetches the one that it was offered before"
    c.fetch(3)
    c.deliver()
    c.advance(2 * c.settings.heartbeat_s * 1_000)
    assert c.nodes[3].commit_index == c.nodes[1].commit_index


def test_7_log_is_kept_for_a_follower_that_receives_a_snapshot() -> None:
    """The follower needs the entries after the snapshot next (consul#9609, etcd#2698).

    They are kept as long as it reports that its download advances.
    """
    c = left_behind()
    c.deliver()
    wanted = c.found(3, fx.Fetch)[-1].snapshot
    timeout_ms = STALL_TIMEOUTS * c.settings.election_max_s * 1_000
    for n in range(4):
        c.advance(timeout_ms / 2)
        call = RequestChunk(n, wanted, 100 * n, 100)
        assert c.step(1, ev.ChunkRequested(3, call)) == [fx.SendChunk(3, call)]
        c.step(1, ev.ChunkRequested(3, RequestChunk(n, wanted, 1 + n, 0)))
        fill(c)
        c.take_snapshot(1)
        assert c.nodes[1].log.base_index <= wanted.last_included_index
    c.fetch(3)
    c.deliver()
    c.advance(2 * c.settings.heartbeat_s * 1_000)
    assert c.nodes[3].commit_index == c.nodes[1].commit_index
    assert c.nodes[1].offered == set()


@pytest.mark.parametrize(
    ("requests", "is_kept"),
    [
        pytest.param(lambda n: [(0, 100), (1 + n, 0)], True, id="its steps advance"),
        pytest.param(lambda n: [(0, 100), (1, 0)], False, id="it receives nothing"),
        pytest.param(lambda n: [(1, 0)], False, id="it writes nothing"),
        pytest.param(lambda n: [(0, 100)], False, id="it only repeats a request"),
    ],
)
def test_7_log_is_kept_only_while_a_download_advances(requests, is_kept) -> None:
    c = left_behind()
    c.deliver()
    wanted = c.found(3, fx.Fetch)[-1].snapshot
    for n in range(6):
        c.advance(STALL_TIMEOUTS * c.settings.election_max_s * 500)
        for offset, size_bytes in requests(n):
            c.step(1, ev.ChunkRequested(3, RequestChunk(n, wanted, offset, size_bytes)))
        fill(c)
        c.take_snapshot(1)
    state = c.nodes[1].state
    assert (state.log.base_index <= wanted.last_included_index) == is_kept
    c.step(1, ev.CompactionLimited(state.compaction_limit, spares_followers=False))
    assert state.log.base_index == state.removable_index > wanted.last_included_index


def test_7_promotion_ends_if_the_download_does_not_advance() -> None:
    c = left_behind()
    c.deliver()
    wanted = c.found(3, fx.Fetch)[-1].snapshot
    state, leader = c.nodes[1].state, c.leader(1)
    catch_up = SimpleNamespace(moved_ns=state.now)
    for steps, is_stuck in (1, False), (2, False), (2, True):
        c.advance(STALL_TIMEOUTS * c.settings.election_min_s * 1_500)
        c.step(1, ev.ChunkRequested(3, RequestChunk(1, wanted, steps, 0)))
        assert (membership._why_stuck(state, leader, 3, catch_up) is not None) == is_stuck


def test_7_follower_that_verifies_a_file_asks_for_no_bytes() -> None:
    c = left_behind()
    assert c.step(1, ev.ChunkRequested(3, RequestChunk(1, Snapshot(5, 1, 10, b"d"), 0, 0))) == []


def test_7_probe_before_the_log_becomes_an_offer() -> None:
    """The leader compacted the entry while it waited for the response to the probe."""
    c = cluster()
    for _ in range(2):
        fill(c)
        c.take_snapshot(1)
    role = c.nodes[1].role
    assert isinstance(role, Leader)
    assert c.nodes[1].log.base_index > 0
    c.drop()
    progress = role.progress[3]
    progress.match_index = 0
    progress.probe(1)
    progress.phase = "probed"
    c.advance(c.settings.heartbeat_s * 1_000, deliver=False)
    assert c.in_flight(InstallSnapshot, 3)


def test_7_idle_follower_is_offered_newer_snapshot() -> None:
    """The leader does not keep the log for such a follower."""
    c = left_behind()
    c.deliver()
    first = c.found(3, fx.Fetch)[-1].snapshot
    for _ in range(2):
        fill(c)
        c.take_snapshot(1)
    c.advance(2 * STALL_TIMEOUTS * c.settings.election_max_s * 1_000)
    assert c.found(3, fx.Fetch)[-1].snapshot.last_included_index > first.last_included_index
    fill(c)
    c.take_snapshot(1)
    assert c.nodes[1].log.base_index > first.last_included_index


def test_7_any_server_serves_chunks() -> None:
    """A transfer can continue with another server, whatever its role is."""
    c = cluster()
    call = RequestChunk(1, Snapshot(5, 1, 10, b"d"), 0, 10)
    for id in (1, 2):
        assert c.step(id, ev.ChunkRequested(3, call)) == [fx.SendChunk(3, call)]


def test_7_already_committed_snapshot_is_acknowledged() -> None:
    """Nothing is transferred and nothing is removed.

    The same applies if the log holds the last entry of the snapshot (Figure 13, 6).
    """
    c = cluster()
    fill(c)
    term, index = c.nodes[2].current_term, c.nodes[2].commit_index
    c.propose(1, PAYLOAD)
    c.drop(lambda e: not (isinstance(e.message, AppendEntries) and e.to == 2))
    c.deliver(lambda e: e.to == 2)
    for position in (index - 1, index, index + 1):
        call = InstallSnapshot(term, 1, Snapshot(position, term, 10, b"d"))
        assert sent(c.receive(2, 1, call)) == [(1, AppendAccepted(term, 1, position, 0))]
    assert c.nodes[2].commit_index == index


def test_7_offer_of_an_earlier_term_is_refused() -> None:
    """Every request of a leader with an old term is refused (Figure 13, receiver, 1)."""
    c = cluster()
    term = c.nodes[2].current_term
    call = InstallSnapshot(term - 1, 3, Snapshot(9, term - 1, 10, b"d"))
    assert sent(c.receive(2, 3, call)) == [(3, AppendRejected(term, 1, 9, 0, 0, 0))]


def test_7_offer_counts_as_leader_contact() -> None:
    """A server that receives the offer follows its sender in its term and restarts the election timeout."""
    c = cluster()
    c.now += 500 * MS
    call = InstallSnapshot(c.nodes[2].current_term + 1, 3, Snapshot(99, 1, 10, b"d"))
    effects = c.receive(2, 3, call)
    assert c.nodes[2].leader_id == 3
    assert chosen(effects, fx.Fetch) == [fx.Fetch(3, call.snapshot)]
    assert c.nodes[2].deadline() >= c.now + c.settings.election_min_ns


def test_7_offer_from_invalid_leader_is_an_error() -> None:
    """The offer contains another server as the leader, or has the term that this server leads."""
    c = cluster()
    term = c.nodes[1].current_term
    with pytest.raises(ProtocolError, match="claims that node 1 leads"):
        c.receive(2, 3, InstallSnapshot(term, 1, Snapshot(9, term, 10, b"d")))
    with pytest.raises(ProtocolError, match="which this node leads"):
        c.receive(1, 3, InstallSnapshot(term, 3, Snapshot(9, term, 10, b"d")))


def test_7_older_snapshot_removes_nothing() -> None:
    """Entries arrived while the snapshot was transferred (redisraft#43, rqlite#2747)."""
    c = left_behind()
    c.deliver()
    wanted = c.found(3, fx.Fetch)[-1].snapshot
    c.fetch(3)
    c.deliver()
    assert c.step(3, ev.SnapshotFetched(wanted, c.files[wanted])) == []


def test_7_entries_after_snapshot_are_kept() -> None:
    """The log holds the last entry of the snapshot, so only the entries before it are in the snapshot (Figure
    13, receiver, 6).
    """
    c = cluster()
    fill(c)
    snapshot = c.take_snapshot(1)
    c.partition([1, 2], [3])
    c.propose(1, b"later")
    c.deliver()
    assert c.nodes[2].commit_index < c.nodes[2].log.last_index
    disk = c.disks[2]
    disk.commit_index = 1
    c.crash(2)
    c.restart(2)
    last_index = c.nodes[2].log.last_index
    disk.keep(snapshot, c.files[snapshot])
    effects = c.step(2, ev.SnapshotFetched(snapshot, c.files[snapshot]))
    assert not chosen(effects, fx.Persist)
    assert chosen(effects, fx.Install) == [fx.Install(snapshot)]
    assert (c.nodes[2].log.last_index, c.nodes[2].commit_index) == (last_index, snapshot.last_included_index)


def test_7_conflicting_log_is_discarded() -> None:
    """The entries are from a leader without followers. A write of them that completes later proves nothing (`append_aba`)."""
    c = cluster()
    fill(c, 1)
    c.partition([1, 2], [3])
    fill(c, 1)
    first_term = c.nodes[3].current_term
    alone = c.nodes[3].log.last_index + 1
    c.hold(3)
    c.receive(3, 1, AppendEntries(first_term, 1, alone - 1, c.nodes[3].log.last_term, 0, 9, ()))
    junk = tuple(entry(alone + n, first_term + 1) for n in range(9))
    c.receive(3, 2, AppendEntries(first_term + 1, 2, alone - 1, c.nodes[3].log.last_term, 0, 9, junk))
    assert terms(c.log(3))[-1] == first_term + 1
    fill(c)
    snapshot = c.take_snapshot(1)
    c.files[snapshot] = c.found(1, fx.SnapshotDue)[-1].summary
    effects = c.step(3, ev.SnapshotFetched(snapshot, c.files[snapshot]))
    base = chosen(effects, fx.Persist)[0].base
    assert base is not None
    assert (base.index, base.term) == (snapshot.last_included_index, snapshot.last_included_term)
    assert c.nodes[3].log.last_index == snapshot.last_included_index
    c.release(3)
    assert c.nodes[3].log.durable_index == snapshot.last_included_index


def test_snapshot_install_crash() -> None:
    """The server crashes after the snapshot is on disk and before the log is.

    At the next start the log begins after the snapshot.
    """
    c = left_behind()
    c.deliver()
    c.hold(3)
    wanted = c.found(3, fx.Fetch)[-1].snapshot
    c.fetch(3)
    assert not [e for e in c.messages if isinstance(e.message, AppendAccepted) and e.message.match_index], (
        "nothing is acknowledged before the log begins anew on disk"
    )
    hard_state = c.disks[3].hard_state
    c.crash(3)
    c.restart(3)
    assert (c.nodes[3].log.base_index, c.nodes[3].commit_index) == (wanted.last_included_index,) * 2
    assert c.nodes[3].hard_state == hard_state
    c.deliver()
    c.advance(2 * c.settings.heartbeat_s * 1_000)
    assert c.nodes[3].commit_index == c.nodes[1].commit_index


def test_7_snapshot_may_be_durable_before_term() -> None:
    """Two workers write the snapshots and the log.

    After a power failure the server starts in the later term and refuses the leader of the earlier one, whose entries would
    follow newer ones.
    """
    c = cluster(size=5)
    old = c.nodes[1].current_term
    c.hold(3)
    c.partition({1}, {2, 3, 4, 5})
    c.elect(2, quietly=True)
    for _ in range(3):
        c.propose(2, PAYLOAD)
        c.deliver(lambda e: e.to != 3)
    c.disconnect(2, 3)
    c.connect(2, 3)
    c.advance(c.settings.heartbeat_s * 1_000)
    snapshot = c.take_snapshot(3)
    c.crash(3)
    assert c.disks[3].hard_state.current_term == old < snapshot.last_included_term
    c.restart(3)
    assert c.nodes[3].hard_state == HardState(snapshot.last_included_term)
    late = noop(snapshot.last_included_index + 1, old)
    call = AppendEntries(old, 1, snapshot.last_included_index, snapshot.last_included_term, 1, 1, (late,))
    ((_, answer),) = [each for each in sent(c.receive(3, 1, call)) if each[0] == 1]
    assert isinstance(answer, AppendRejected)
    assert answer.term == snapshot.last_included_term
    assert c.disks[3].hard_state == HardState(snapshot.last_included_term)


def test_7_retry_across_snapshot_returns_original_index() -> None:
    """The snapshot contains the session table, so a server that started from it knows which entries were
    appended (`retry_across_leaders`).
    """
    c = cluster()
    c.crash(3)
    c.propose(1, PAYLOAD, session=7, sequence=1)
    position = c.found(1, fx.Append)[-1]
    for _ in range(2):
        fill(c)
        c.take_snapshot(1)
    c.restart(3)
    c.deliver()
    c.fetch(3)
    c.deliver()
    c.elect(3)
    c.deliver()
    effects = c.propose(3, PAYLOAD, session=7, sequence=1)
    answer = chosen(effects, fx.Append)[0]
    assert (answer.first_index, answer.last_index) == (position.first_index, position.last_index)
    assert not chosen(effects, fx.Persist)


def test_7_rejection_hint_below_log_start() -> None:
    """The hint is before the start of the leader's log.

    The follower gets a snapshot, and is not probed forever at the start of the log.
    """
    c = left_behind()
    c.drop()
    base = c.nodes[1].log.base_index
    known = c.leader(1).progress[3]
    known.probe(base + 1)
    known.phase = "probed"
    term = c.nodes[1].current_term
    effects = c.receive(1, 3, AppendRejected(term, 1, base, base - 1, term, 1))
    assert [type(message) for _, message in sent(effects)] == [InstallSnapshot]


def test_7_entries_compacted_during_read_are_not_sent() -> None:
    """The term of the previous entry is no longer known, so the follower gets a snapshot."""
    c = left_behind()
    c.drop()
    known = c.leader(1).progress[3]
    known.probe(2)
    known.reading = True
    effects = c.step(1, ev.EntriesRead(3, (c.log(1)[1],)))
    assert [type(message) for _, message in sent(effects)] == [InstallSnapshot]


def test_7_installed_snapshot_updates_membership() -> None:
    """The log that the snapshot replaced contained these members, and the server was connected to them."""
    c = left_behind()
    c.deliver()
    wanted = c.found(3, fx.Fetch)[-1].snapshot
    summary = LogSummary(founded(1))
    summary.configuration = founded(2)
    summary.configurations = [(1, summary.configuration)]
    c.files[wanted] = summary
    effects = c.step(3, ev.SnapshotFetched(wanted, summary))
    assert chosen(effects, fx.Reconfigured)


# -- lost files and compacted logs


def test_lost_snapshot_is_not_offered():
    c = left_behind()
    state = c.nodes[1].state
    older, newest = state.snapshots
    follower = state.role.progress[3]
    c.advance(200)
    assert follower.snapshot == newest

    def due_after(event):
        return [each.index for each in c.step(1, event) if isinstance(each, fx.SnapshotDue)]

    assert due_after(ev.SnapshotLost(newest)) == [state.commit_index]
    assert due_after(ev.SnapshotLost(newest)) == []
    c.advance(200)
    assert follower.snapshot == older
    assert due_after(ev.SnapshotLost(older)) == [state.commit_index]
    before = len(c.found(1, fx.SnapshotDue))
    c.advance((STALL_TIMEOUTS + 1) * c.settings.election_max_s * 1_000)
    assert follower.snapshot is None
    assert len(c.found(1, fx.SnapshotDue)) == before + 1
    c.step(1, ev.Snapshotted(newest))
    c.advance(200)
    assert follower.snapshot == newest


def test_older_lost_snapshot_needs_no_replacement():
    c = cluster()
    for _ in range(2):
        fill(c)
        c.take_snapshot(2)
    older, newest = c.nodes[2].state.snapshots
    assert c.step(2, ev.SnapshotLost(older)) == []
    assert list(c.nodes[2].state.snapshots) == [newest]


@pytest.mark.parametrize("index", range(1, 6))
def test_compaction_keeps_later_terms(index):
    log_terms = [1, 1, 2, 2, 3]
    log = Cluster(logs={1: log_terms}).nodes[1].log
    log.compact(index)
    assert [log.term_at(each) for each in range(index, 6)] == log_terms[index - 1 :]


def test_distance_to_the_next_snapshot_falls_as_the_log_grows() -> None:
    c = cluster()
    state = c.nodes[1].state
    (before_bytes, _), log_bytes = state.distances_to_marks(), state.log.summary.log_bytes
    c.propose(1, b"x")
    c.deliver()
    left_bytes, _ = state.distances_to_marks()
    assert before_bytes - left_bytes == state.log.summary.log_bytes - log_bytes > 0
    assert not c.found(1, fx.SnapshotDue)
    c.propose(1, bytes(left_bytes))
    c.deliver()
    assert c.found(1, fx.SnapshotDue)
