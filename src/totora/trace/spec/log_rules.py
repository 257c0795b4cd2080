"""The rules of the specification for the log and the commit index of a server. They raise Violation.

The rules check one step at a time: ClientRequest at a leader, HandleAppendEntriesRequest and InstallSnapshot at a follower, each
with the write that makes it durable; the configuration in force; and AdvanceCommitIndex. Votes and sent messages are not checked
here.
"""

from collections.abc import Sequence

from ...version_numbers import program_of
from ..records import BatchRef, EntryId, Step, Wrote
from .rules import Violation
from .servers import Log, Message, Server, Stable, State, format_voters, is_quorum, voter_sets


def write(state: State, node: int, server: Server, record: Step, wrote: Wrote) -> None:
    """Check and apply a write to the log: ClientRequest at a leader, or HandleAppendEntriesRequest at a follower."""
    log, stages = server.log, []
    term, voted_for = _last_write(server)
    if wrote.base is not None:
        log = _install_snapshot(state, node, server, record, wrote.base)
        stages.append(Stable(term, voted_for, log))
    if wrote.truncate_after is not None:
        cut = log.upto(wrote.truncate_after)
        if server.state == "leader":
            raise Violation("Leader Append-Only", node, f"removes its entries after {wrote.truncate_after}")
        if cut is None or wrote.truncate_after < server.commit_index:
            raise Violation(
                "HandleAppendEntriesRequest", node, f"removes its entries after {wrote.truncate_after}"
            )
        _conflicts(node, record, log, cut)
        log = cut
        stages.append(Stable(term, voted_for, log))
    if wrote.hard_state is not None:
        term, voted_for = wrote.hard_state
        stages.append(Stable(term, voted_for, log))
    arrived = () if record.message is None else record.message.get("batches", ())
    if arrived and wrote.batches and server.state != "leader":
        matches(node, server, record)
    for ref in wrote.batches:
        if server.state == "leader":
            if ref.term != server.current_term:
                raise Violation(
                    "ClientRequest", node, f"appends {ref} as leader of term {server.current_term}"
                )
            if ref.voters is not None:
                _reconfigure(node, server, record, log, ref)
            _upgrade(state, node, log, ref)
        elif ref not in arrived:
            raise Violation("HandleAppendEntriesRequest", node, f"appends {ref}, which no node sent")
        if ref.first_index != log.last_index + 1:
            raise Violation("HandleAppendEntriesRequest", node, f"appends {ref} after {log.last_index}")
        log = state.logs.extended(log, ref, node)
        stages.append(Stable(term, voted_for, log))
    if (term, voted_for) != (server.current_term, server.voted_for):
        raise Violation("Persist", node, f"writes term {term}, vote {voted_for}, but has another state")
    if stages:
        server.writes.append((wrote.token, stages))
    server.log = log


def _install_snapshot(state: State, node: int, server: Server, record: Step, base: EntryId) -> Log:
    """Check and apply InstallSnapshot: the old log is contained in the snapshot, or conflicts with it (Figure 13)."""
    index, term = base
    wanted = server.log.term_at(index) != term and index > server.commit_index
    if record.event != "snapshot_fetched" or record.snapshot != base or not wanted:
        raise Violation(
            "InstallSnapshot", node, f"discards its log for a snapshot up to {index} of term {term}"
        )
    if server.state == "leader":
        raise Violation("Leader Append-Only", node, f"discards its log for a snapshot up to {index}")
    return state.snapshot(node, base)


def _reconfigure(node: int, server: Server, record: Step, log: Log, ref: BatchRef) -> None:
    """Check a configuration from a leader. It may change the voters (section 6) or other properties of the members."""
    before, old = log.voters
    after = voter_sets(ref.voters or ((), ()))
    if after == (before, old):
        return
    allowed = after == (before, frozenset()) if old else after[1] == before
    if not allowed:
        raise Violation(
            "Configuration",
            node,
            f"changes the voters from {format_voters(log.voters)} to {format_voters(after)}",
        )
    committed = record.commit_index
    if committed < log.configured_at or log.term_at(committed) != server.current_term:
        raise Violation(
            "Configuration",
            node,
            f"changes the voters at {ref.first_index}, but has committed only {committed}",
        )


def _upgrade(state: State, node: int, log: Log, ref: BatchRef) -> None:
    """Check the state machine version that a leader writes with each batch."""
    if ref.machine_version < log.machine_version:
        raise Violation(
            "Machine Version", node, f"goes back from version {log.machine_version} to {ref.machine_version}"
        )
    if ref.machine_version > log.machine_version and log.configured_at:
        voters = log.voters[0] | log.voters[1]
        version = program_of(ref.machine_version)
        supporting = {id for id, known in state.servers.items() if known.machine_version >= version}
        if outdated := sorted(voters - supporting):
            raise Violation(
                "Machine Version",
                node,
                f"uses version {version}, which {outdated} do not support",
            )


def _last_write(server: Server) -> tuple[int, int | None]:
    """Return the term and vote that the disk will contain after all writes so far."""
    last = server.writes[-1][1][-1] if server.writes else server.stable
    return last.term, last.voted_for


def _conflicts(node: int, record: Step, log: Log, cut: Log) -> None:
    """Check that entries are removed only if they conflict with received ones (Figure 2, AppendEntries, 3)."""
    for ref in (record.message or {}).get("batches", ()):
        if ref.first_index == cut.last_index + 1:
            mine = log
            while mine.before is not None and mine.before is not cut:
                mine = mine.before
            if mine.ref is not None and mine.ref.term == ref.term:
                break
            return
    raise Violation(
        "HandleAppendEntriesRequest", node, f"removes its entries after {cut.last_index} without a conflict"
    )


def matches(node: int, server: Server, record: Step) -> None:
    """Check that accepted entries are of the current term, and follow an entry in the log (Figure 2, AppendEntries, 1 and 2)."""
    call: Message = record.message or {}
    before = server.log.upto(call["prev_log_index"])
    if call["term"] != server.current_term or before is None or before.term != call["prev_log_term"]:
        raise Violation(
            "HandleAppendEntriesRequest",
            node,
            f"accepts in term {server.current_term} entries of a leader of term {call['term']} after "
            f"{call['prev_log_index']} of term {call['prev_log_term']}",
        )


def verify(server: Server, record: Step) -> None:
    """Record up to which index the log of a follower is known to match the log of the leader.

    An AppendEntries call of the current term proves this up to its end, if the follower has the entry before the new ones.
    """
    call: Message = record.message or {}
    if call.get("type") != "AppendEntries" or call["term"] != server.current_term:
        return
    batches: Sequence[BatchRef] = call["batches"]
    end = batches[-1].last_index if batches else int(call["prev_log_index"])
    before = server.log.upto(call["prev_log_index"])
    if before is not None and before.term == call["prev_log_term"] and server.log.upto(end) is not None:
        server.verified = max(server.verified, end)


def check_voters(node: int, server: Server, record: Step) -> None:
    """Check that a node uses the latest configuration in its log, and after a truncation the previous one (thesis 4.1)."""
    if record.voters is not None and server.log.configured_at:
        used = voter_sets(record.voters)
        if used != server.log.voters:
            raise Violation(
                "Configuration",
                node,
                f"uses the voters {format_voters(used)}, but its log has {format_voters(server.log.voters)}",
            )


def commit(state: State, node: int, server: Server, record: Step, counted_by: Log) -> None:
    """Check AdvanceCommitIndex at a leader, and the commit index that a follower adopts.

    counted_by: the log before the entries that were appended in the same step.
    """
    message: Message = record.message or {}
    acknowledged = message.get("type") == "AppendAccepted" and message["term"] == server.current_term
    if acknowledged and server.state == "leader" and record.sender is not None:
        known = server.match_index.get(record.sender, 0)
        server.match_index[record.sender] = max(known, message["match_index"])
        known = server.rounds.get(record.sender, -1)
        server.rounds[record.sender] = max(known, message.get("round", 0))
    if record.commit_index == server.commit_index:
        return
    if record.commit_index < server.commit_index:
        raise Violation(
            "AdvanceCommitIndex", node, f"falls from {server.commit_index} to {record.commit_index}"
        )
    committed = server.log.upto(record.commit_index)
    if committed is None:
        raise Violation(
            "AdvanceCommitIndex",
            node,
            f"commits {record.commit_index}, which is not the end of a batch in its log",
        )
    if server.state == "leader":
        _may_commit(state, node, server, committed, counted_by)
        state.committed_in[server.current_term] = committed
    elif record.snapshot is not None and record.snapshot == (committed.last_index, committed.term):
        state.snapshot(node, record.snapshot)
    elif record.commit_index > state.committed.last_index:
        raise Violation(
            "HandleAppendEntriesRequest",
            node,
            f"commits {record.commit_index}, which no leader has committed",
        )
    elif record.commit_index > server.verified:
        raise Violation(
            "HandleAppendEntriesRequest",
            node,
            f"commits {record.commit_index}, but its log is verified only up to {server.verified}",
        )
    server.commit_index = record.commit_index
    if not (committed.begins_with(state.committed) or state.committed.begins_with(committed)):
        raise Violation(
            "State Machine Safety",
            node,
            f"commits other entries up to {record.commit_index} than another node",
        )
    if committed.last_index > state.committed.last_index:
        state.committed = committed


def _may_commit(state: State, node: int, server: Server, committed: Log, counted_by: Log) -> None:
    """Check that a leader commits an entry only if a majority has it, and if it is of the leader's term (section 5.4.2).

    counted_by: the log before the entries that were appended in the same step. The leader cannot have counted replicas of those.
    """
    index = committed.last_index
    agreeing = {peer for peer, match in server.match_index.items() if match >= index}
    if server.stable.log.begins_with(committed):
        agreeing.add(node)
    if not is_quorum(agreeing, counted_by):
        raise Violation("AdvanceCommitIndex", node, f"commits {index}, which only {sorted(agreeing)} have")
    if committed.term != server.current_term:
        raise Violation("AdvanceCommitIndex", node, f"commits {index} of term {committed.term} by counting")
    holding = {id for id, other in state.servers.items() if other.held(committed)}
    if not is_quorum(holding, counted_by):
        raise Violation(
            "Durability", node, f"commits {index}, which is on the disks of {sorted(holding)} only"
        )
