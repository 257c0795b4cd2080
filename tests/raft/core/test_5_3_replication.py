"""Tests of log replication (section 5.3): AppendEntries RPC and the leader's rules for it (Figure 2)."""

import pytest

from totora.errors import ConfigurationError, ProtocolError
from totora.raft.core import effects as fx
from totora.raft.core import events as ev
from totora.raft.core.batch import Batch, Kind, join_payloads
from totora.raft.core.configuration import Configuration
from totora.raft.core.effects import HardState
from totora.raft.core.messages import AppendAccepted, AppendEntries, AppendRejected
from totora.raft.core.roles import Leader

from .cluster import MS, Cluster, chosen, entries, entry, founded, noop, sent, terms


def follower(*log: int | Batch, term: int = 5) -> Cluster:
    """Return a cluster of three in which server 1 has a log and a term. Server 2 will be its leader."""
    return Cluster(logs={1: log}, hard_states={1: HardState(term)})


def append(
    prev: tuple[int, int], *batches: Batch, term: int = 5, commit: int = 0, read_round: int = 1
) -> AppendEntries:
    return AppendEntries(term, 2, *prev, commit, read_round, batches)


# -- AppendEntries RPC, receiver implementation


def test_5_3_receiver_1_stale_term_is_refused() -> None:
    """Reply false if term < currentTerm. The log does not change."""
    c = follower(1, 1)
    effects = c.receive(1, 2, append((2, 1), entry(3, 4), term=4))
    assert effects == [fx.Send(2, AppendRejected(5, None, 2, 0, 0, 0), None)]
    assert terms(c.log(1)) == [1, 1]


def test_5_3_receiver_2_missing_previous_entry_is_rejected() -> None:
    """Reply false if the log has no entry at prevLogIndex. The hint contains the last entry of the log."""
    c = follower(1, 1)
    effects = c.receive(1, 2, append((3, 1), entry(4, 5)))
    assert sent(effects) == [(2, AppendRejected(5, 2, 3, 2, 1, 1))]
    assert terms(c.log(1)) == [1, 1]


def test_5_3_receiver_2_previous_term_mismatch_is_rejected() -> None:
    """Reply false if the term of the entry at prevLogIndex is not prevLogTerm. The hint skips the whole conflicting term."""
    c = follower(1, 2, 2, 2)
    effects = c.receive(1, 2, append((4, 1), entry(5, 5)))
    assert sent(effects) == [(2, AppendRejected(5, 2, 4, 1, 1, 1))]
    assert terms(c.log(1)) == [1, 2, 2, 2]


def test_5_3_receiver_3_conflict_removes_the_entry_and_all_that_follow() -> None:
    """An existing entry has another term at the same index.

    It is removed with all entries that follow, and the new entry replaces it.
    """
    c = follower(1, 2, 2, 2)
    effects = c.receive(1, 2, append((1, 1), entry(2, 5)))
    (write,) = chosen(effects, fx.Persist)
    assert (write.truncate_after, write.batches) == (1, (entry(2, 5),))
    assert terms(c.log(1)) == terms(c.disks[1].batches) == [1, 5]


def test_5_3_receiver_3_entries_before_conflict_are_kept() -> None:
    """The log already contains the first of three entries. It is replaced only from the second one on."""
    c = follower(1, 1, 2, 2)
    effects = c.receive(1, 2, append((1, 1), entry(2, 1), entry(3, 5), entry(4, 5)))
    assert [(w.truncate_after, len(w.batches)) for w in chosen(effects, fx.Persist)] == [(2, 2)]
    assert terms(c.log(1)) == [1, 1, 5, 5]


def test_5_3_receiver_4_new_entries_are_appended() -> None:
    """Append any new entries. The acknowledgement contains the index of the last one and waits for the disk."""
    c = follower(1)
    effects = c.receive(1, 2, append((1, 1), entry(2, 1), entry(3, 4)))
    (write,) = chosen(effects, fx.Persist)
    assert write.truncate_after is None
    assert chosen(effects, fx.Send) == [fx.Send(2, AppendAccepted(5, 2, 3, 1), write.token)]
    assert terms(c.log(1)) == [1, 1, 4]


def test_5_3_receiver_5_commit_index_follows_the_leaders() -> None:
    """If leaderCommit > commitIndex, commitIndex = min(leaderCommit, index of the last new entry)."""
    c = follower(1)
    effects = c.receive(1, 2, append((1, 1), entry(2, 5), entry(3, 5), commit=2))
    assert chosen(effects, fx.Apply) == [fx.Apply(2)]
    c.receive(1, 2, append((3, 5), commit=2))
    assert c.nodes[1].commit_index == 2


def test_5_3_receiver_5_commit_index_never_decreases() -> None:
    """A delayed message contains a smaller commit index."""
    c = follower(1)
    c.receive(1, 2, append((1, 1), entry(2, 5), commit=2))
    assert chosen(c.receive(1, 2, append((2, 5), commit=1)), fx.Apply) == []
    assert c.nodes[1].commit_index == 2


def test_follower_commit_bound() -> None:
    """The leader has committed entry 3. The follower's entries 2 and 3 conflict with the leader's and are not overwritten
    yet.

    A heartbeat that verifies entry 1 commits only entry 1, not the unverified entries in the log (databend#3914).
    """
    c = follower(1, 2, 2)
    effects = c.receive(1, 2, append((1, 1), commit=3))
    assert chosen(effects, fx.Apply) == [fx.Apply(1)]
    c.receive(1, 2, append((1, 1), entry(2, 5), commit=3))
    assert (c.nodes[1].commit_index, terms(c.log(1))) == (2, [1, 5])


def test_duplicate_append() -> None:
    """Duplicated and reordered AppendEntries never remove matching entries.

    The test covers every order of ten copies of three messages.
    """
    calls = [
        append((1, 1), entry(2, 5), commit=1),
        append((2, 5), entry(3, 5), entry(4, 5)),
        append((4, 5), entry(5, 5), commit=2),
    ]
    for seed in range(100):
        c = follower(1)
        for call in calls:
            c.receive(1, 2, call)
        for call in c.random.choices(calls, k=seed % 10):
            effects = c.receive(1, 2, call)
            assert chosen(effects, fx.Persist) == [], "nothing is written, so nothing is removed"
        assert terms(c.log(1)) == [1, 5, 5, 5, 5]
    c = follower(1)
    for call in reversed(calls):
        c.receive(1, 2, call)
    assert terms(c.log(1)) == [1, 5]


def test_5_3_empty_append_acknowledges_only_verified_prefix() -> None:
    """The follower's log is longer than the leader's. A heartbeat at entry 1 proves nothing about entries 2 and 3."""
    c = follower(1, 2, 2)
    assert sent(c.receive(1, 2, append((1, 1), read_round=9))) == [(2, AppendAccepted(5, 2, 1, 9))]


def test_5_3_ack_does_not_wait_for_unrelated_writes() -> None:
    """A large write is in progress.

    The server answers a heartbeat about durable entries immediately, but acknowledges the new entries later.
    """
    c = follower(1)
    c.receive(1, 2, append((1, 1)))
    c.drop()
    c.hold(1)
    c.receive(1, 2, append((1, 1), entry(2, 5)))
    c.receive(1, 2, append((1, 1), read_round=2))
    assert [e.message for e in c.messages] == [AppendAccepted(5, 2, 1, 2)]
    c.release(1)
    assert [e.message for e in c.messages][1:] == [AppendAccepted(5, 2, 2, 1)]


def test_5_3_new_term_is_durable_before_heartbeat_response() -> None:
    """The entries are durable but the term is not, so the response waits."""
    c = follower(1, term=4)
    c.hold(1)
    c.receive(1, 2, append((1, 1)))
    assert c.messages == []
    c.release(1)
    assert [e.message for e in c.messages] == [AppendAccepted(5, 2, 1, 1)]


def test_persist_order() -> None:
    """The term is written before its entries or together with them. Here one write contains both."""
    c = follower(1, term=3)
    (write,) = chosen(c.receive(1, 2, append((1, 1), entry(2, 5))), fx.Persist)
    assert (write.hard_state, write.batches) == (HardState(5), (entry(2, 5),))
    # A candidate writes its own vote first. The entries that it appends as the leader are a later write.
    c = Cluster(1)
    c.hold(1)
    c.tick(1)
    c.write(1)
    (noop_write,) = c.unwritten(1)
    assert c.disks[1].hard_state == HardState(1, 1)
    assert (noop_write.token, [b.term for b in noop_write.batches]) == (2, [1])


def test_append_aba() -> None:
    """A write completes after its entries were removed and replaced. It proves nothing about the new entries.

    Entries 2 and 3 of term 5 are being written when a leader of term 6 replaces them. The completion of the first write does
    not make entry 3 of term 6 durable, so the entry is not acknowledged.
    """
    c = follower(1)
    c.hold(1)
    c.receive(1, 2, append((1, 1), entry(2, 5), entry(3, 5)))
    c.receive(1, 3, AppendEntries(6, 3, 1, 1, 0, 1, (entry(2, 6), entry(3, 6))))
    c.write(1)
    assert terms(c.disks[1].batches) == [1, 5, 5]
    assert c.nodes[1].log.durable_index == 1
    c.receive(1, 3, AppendEntries(6, 3, 3, 6, 0, 2))
    assert [e.message for e in c.messages if e.to == 3] == []
    c.release(1)
    assert [e.message for e in c.messages if e.to == 3] == [
        AppendAccepted(6, 3, 3, 1),
        AppendAccepted(6, 3, 3, 2),
    ]
    assert c.nodes[1].log.durable_index == 3


def test_5_3_append_before_log_start_is_not_a_conflict() -> None:
    """Entries that a snapshot replaced are committed, so they match.

    Only the entries after them are compared (`purged_prev_log`).
    """
    c = follower(1, 1, 1, 4)
    recovered = c.disks[1].recover()
    recovered.base_index, recovered.base_term = 2, 1
    recovered.commit_index, recovered.runs, recovered.tail = 2, [(3, 1), (4, 4)], recovered.tail[2:]
    raft = type(c.nodes[1])(
        1,
        recovered,
        traits=c.nodes[1].state.traits,
        settings=c.settings,
        random=c.random,
        store_id=b"1" * 16,
        now=0,
    )
    call = append((0, 0), *entries(1, 1, 1), entry(4, 5))
    effects = raft.step(ev.Received(2, call), 0)
    assert [(w.truncate_after, w.batches) for w in chosen(effects, fx.Persist)] == [(3, (entry(4, 5),))]
    assert raft.log.first_index == 3


# -- messages that no correct leader sends


@pytest.mark.parametrize(
    "call",
    [
        append((1, 1), entry(3, 5)),
        append((1, 1), entry(2, 5), entry(4, 5)),
        append((1, 3), entry(2, 2)),
        append((1, 1), entry(2, 6)),
        append((1, 1), entry(2, 5), entry(3, 4)),
    ],
    ids=["hole", "hole within", "older than the previous", "newer than the call", "falling terms"],
)
def test_5_3_inconsistent_entry_sequence_is_an_error(call: AppendEntries) -> None:
    """The server's state does not change, not even its term."""
    c = follower(1, term=4)
    with pytest.raises(ProtocolError, match="cannot follow"):
        c.receive(1, 2, call)
    assert (c.nodes[1].current_term, terms(c.log(1))) == (4, [1])


def test_5_3_conflict_with_committed_entry_is_an_error() -> None:
    """No correct leader removes a committed entry. The server refuses the message and removes nothing."""
    c = follower(1, 1, 1)
    c.receive(1, 2, append((3, 1), commit=3))
    with pytest.raises(ProtocolError, match="committed"):
        c.receive(1, 2, append((1, 1), entry(2, 5)))
    assert terms(c.log(1)) == [1, 1, 1]


def test_5_3_batch_of_an_unknown_kind_stops_the_node() -> None:
    """The batch comes from a newer version. A node that skipped it would diverge from the others."""
    c = follower(1)
    with pytest.raises(ConfigurationError, match="upgrade"):
        c.receive(1, 2, append((1, 1), Batch.build(77, 5, 2, 1, join_payloads([b""]))))
    assert terms(c.log(1)) == [1]


def test_5_3_invalid_configuration_is_an_error() -> None:
    """The payload is not a configuration."""
    c = follower(1)
    with pytest.raises(ProtocolError, match="configuration"):
        c.receive(1, 2, append((1, 1), Batch.build(Kind.CONFIGURATION, 5, 2, 1, join_payloads([b"\x93"]))))
    assert terms(c.log(1)) == [1]


def test_5_3_acknowledgement_beyond_the_leaders_log_is_an_error() -> None:
    """A correct follower holds no more entries of this term than the leader has sent."""
    c = Cluster(is_founded=True)
    c.elect(1)
    with pytest.raises(ProtocolError, match="acknowledges 9"):
        c.receive(1, 2, AppendAccepted(1, 1, 9, 1))
    assert c.leader(1).progress[2].match_index == 1


# -- leaders


def test_5_3_leader_appends_sends_and_writes_at_once() -> None:
    """Figure 2, leaders, second rule. The followers write at the same time as the leader (thesis 10.2.1)."""
    c = Cluster(is_founded=True)
    c.elect(1)
    effects = c.propose(1, b"x", key=("a", 1))
    (write,) = chosen(effects, fx.Persist)
    assert [bytes(p) for p in write.batches[0].payloads()] == [b"x"]
    assert sent(effects) == [
        (peer, AppendEntries(1, 1, 1, 1, 1, c.leader(1).round, write.batches)) for peer in (2, 3)
    ]
    assert {send.after for send in chosen(effects, fx.Send)} == {None}
    assert chosen(effects, fx.Append) == [fx.Append(("a", 1), 2, 2, 1)]


def test_5_3_entries_are_sent_from_next_index() -> None:
    """Figure 2, leaders, third rule: the last log index is at or above next_index, so the leader sends the
    entries in one message.
    """
    c = Cluster(is_founded=True)
    c.elect(1)
    c.disconnect(1, 3)
    for payload in (b"x", b"y"):
        c.propose(1, payload)
    assert c.in_flight(AppendEntries, to=3) == []
    c.connect(1, 3)
    (envelope,) = c.in_flight(AppendEntries, to=3)
    assert isinstance(envelope.message, AppendEntries)
    assert (envelope.message.prev_log_index, terms(envelope.message.batches)) == (1, [1, 1])


def test_5_3_success_advances_next_and_match_index() -> None:
    """Figure 2, leaders, third rule, if successful: update nextIndex and matchIndex."""
    c = Cluster(is_founded=True)
    c.elect(1)
    c.propose(1, b"x")
    progress = c.leader(1).progress[2]
    assert (progress.next_index, progress.match_index) == (3, 1)
    c.deliver()
    assert (progress.next_index, progress.match_index) == (3, 2)


def test_5_3_failure_lowers_the_next_index_and_tries_again() -> None:
    """Figure 2, leaders, third rule, if it fails because of log inconsistency: decrement nextIndex and retry."""
    c = Cluster(logs={1: [1, 1, 4], 2: [1, 1, 4], 3: [1]})
    c.partition([1, 2], [3])
    c.elect(1)
    term = c.nodes[1].current_term
    c.heal()
    c.advance(100, deliver=False)
    c.drop(lambda e: e.to != 3)
    (probe,) = [e for e in c.messages if isinstance(e.message, AppendEntries) and e.message.prev_log_index]
    c.drop()
    effects = c.receive(3, 1, probe.message)  # type: ignore[arg-type]
    assert sent(effects) == [(1, AppendRejected(term, 1, 3, 1, 1, probe.message.round))]  # type: ignore[union-attr]
    c.deliver()
    assert terms(c.log(3)) == [1, 1, 4, term]


def test_5_3_follower_progress_never_decreases() -> None:
    """Responses arrive in the wrong order. match_index keeps its highest value."""
    c = Cluster(is_founded=True)
    c.elect(1)
    c.propose(1, b"x")
    c.deliver()
    progress = c.leader(1).progress[2]
    c.receive(1, 2, AppendAccepted(1, 1, 1, 0))
    c.receive(1, 2, AppendRejected(1, 1, 1, 0, 0, 0))
    assert (progress.next_index, progress.match_index, progress.phase) == (3, 2, "stream")


def test_stale_ack() -> None:
    """A response from an earlier leadership of the same server does not count in the current one.

    Server 1 led in term 1 and replicated entries 2 to 4 to server 2, whose response is delayed. After other leaders, server 1
    leads again with other entries at the same indexes. The delayed response proves nothing about them.
    """
    c = Cluster(5, is_founded=True)
    c.elect(1)
    c.partition([1, 2], [3, 4, 5])
    for payload in (b"a", b"b", b"c"):
        c.propose(1, payload)
    c.deliver(lambda e: e.to == 2)
    late = c.drop(lambda e: e.sender == 2 and isinstance(e.message, AppendAccepted))
    assert isinstance(late[-1].message, AppendAccepted)
    assert late[-1].message.match_index == 4
    c.partition([1, 3, 4, 5], [2])
    c.drop()
    c.elect(3)
    c.elect(1)
    c.partition([1], [2], [3], [4], [5])
    for payload in (b"d", b"e"):
        c.propose(1, payload)
    c.deliver()
    leader = c.leader(1)
    before = leader.progress[2].match_index, c.nodes[1].commit_index
    c.heal()
    for envelope in late:
        c.hand_over(envelope)
    assert (leader.progress[2].match_index, c.nodes[1].commit_index) == before
    assert isinstance(c.nodes[1].role, Leader)
    c.advance(3_000)
    c.check_logs()


def test_single_node_ack() -> None:
    """A cluster of one commits only entries that its disk has synced (etcd#14370)."""
    c = Cluster(1, is_founded=True)
    c.elect(1)
    c.hold(1)
    c.propose(1, b"x")
    c.propose(1, b"y")
    assert (c.nodes[1].log.last_index, c.nodes[1].commit_index) == (3, 1)
    c.write(1)
    assert c.nodes[1].commit_index == 2
    c.release(1)
    assert c.nodes[1].commit_index == 3


def test_5_3_leader_counts_only_its_durable_entries() -> None:
    """The leader and one follower hold the entry, but the leader's disk is slow.

    The entry is not durable on a majority of three.
    """
    c = Cluster(is_founded=True)
    c.elect(1)
    c.hold(1)
    c.partition([1, 2], [3])
    c.propose(1, b"x")
    c.deliver()
    assert (c.leader(1).progress[2].match_index, c.nodes[1].commit_index) == (2, 1)
    c.release(1)
    assert c.nodes[1].commit_index == 2


def test_5_3_commit_does_not_require_leader_disk() -> None:
    """Thesis 10.2.1: two followers are a majority of three, so the entry need not be on the leader's disk."""
    c = Cluster(is_founded=True)
    c.elect(1)
    c.hold(1)
    c.propose(1, b"x")
    c.deliver()
    assert (c.nodes[1].log.durable_index, c.nodes[1].commit_index) == (1, 2)
    c.crash(1)
    c.restart(1)
    assert c.nodes[1].log.last_index == 1
    c.until_leader(within_ms=4_000)
    c.advance(300)
    assert c.payloads(1) == [b"x"]


def test_5_3_every_server_applies_in_the_order_of_the_log() -> None:
    """All servers, first rule: while commitIndex > lastApplied, apply.

    The effect contains the index up to which to apply, which only rises.
    """
    c = Cluster()
    c.elect(1)
    for n in range(20):
        c.propose(1, b"%d" % n)
        c.deliver()
    c.advance(200)
    for id in c.nodes:
        applied = [effect.commit_index for effect in c.found(id, fx.Apply)]
        assert applied == sorted(set(applied))
        assert applied[-1] == c.nodes[1].log.last_index
        assert c.payloads(id) == [b"%d" % n for n in range(20)]


FIGURE_7 = {
    "a": [1, 1, 1, 4, 4, 5, 5, 6, 6],
    "b": [1, 1, 1, 4],
    "c": [1, 1, 1, 4, 4, 5, 5, 6, 6, 6, 6],
    "d": [1, 1, 1, 4, 4, 5, 5, 6, 6, 6, 7, 7],
    "e": [1, 1, 1, 4, 4, 4, 4],
    "f": [1, 1, 1, 2, 2, 2, 3, 3, 3, 3, 3],
}


@pytest.mark.parametrize("name", FIGURE_7)
def test_5_3_figure_7_logs_converge(name: str) -> None:
    """The leader's log is [1 1 1 4 4 5 5 6 6 6].

    Each follower ends with the same log, whether it had missing or extra entries.
    """
    leader_log = [1, 1, 1, 4, 4, 5, 5, 6, 6, 6]
    hard_states = {1: HardState(7), 2: HardState(7), 3: HardState(7)}
    c = Cluster(logs={1: leader_log, 2: leader_log, 3: FIGURE_7[name]}, hard_states=hard_states)
    c.partition([1, 2], [3])
    c.elect(1)
    c.heal()
    c.advance(500)
    assert (
        terms(c.log(3))
        == terms(c.disks[3].batches)
        == terms(c.log(1))
        == [*leader_log, c.nodes[1].current_term]
    )
    c.check_logs()


def test_5_3_batch_is_never_split_merged_or_cut() -> None:
    """Requests have 1, 5 and 3 entries, with conflicts between them.

    The batches on all disks are identical to the leader's, byte for byte.
    """
    c = Cluster(is_founded=True)
    c.elect(1)
    c.propose(1, b"a")
    c.deliver()
    c.partition([1], [2, 3])
    c.propose(1, *[b"lost%d" % n for n in range(5)])
    c.elect(2)
    c.propose(2, *[b"b%d" % n for n in range(5)])
    c.propose(2, *[b"c%d" % n for n in range(3)])
    c.heal()
    c.advance(500)
    assert [b.data for b in c.disks[1].batches] == [b.data for b in c.disks[2].batches]
    assert [b.count for b in c.disks[1].batches] == [1, 1, 1, 5, 3]


def test_5_3_truncation_reverts_configuration() -> None:
    """An uncommitted configuration is removed with its entry. Then the previous one is in force again."""
    other = founded(5)
    changed = Batch.build(Kind.CONFIGURATION, 5, 2, 1, join_payloads([other.encode()]))
    c = follower(1)
    effects = c.receive(1, 2, append((1, 1), changed))
    assert chosen(effects, fx.Reconfigured) == [fx.Reconfigured(other, other.members[1:])]
    effects = c.receive(1, 3, AppendEntries(6, 3, 1, 1, 0, 1, (noop(2, 6),)))
    assert chosen(effects, fx.Reconfigured) == [fx.Reconfigured(founded(3), founded(3).members[1:])]
    assert c.nodes[1].configuration == founded(3)
    assert isinstance(c.nodes[1].configuration, Configuration)


def test_5_3_lost_messages_are_resent_within_a_heartbeat() -> None:
    """A probe is lost, and the next heartbeat repeats it."""
    c = Cluster(is_founded=True)
    c.elect(1)
    c.disconnect(1, 3)
    c.connect(1, 3)
    c.propose(1, b"x")
    c.drop(lambda e: e.to == 3)
    c.advance(c.settings.heartbeat_ns / MS + 1)
    assert c.payloads(3) == [b"x"]
