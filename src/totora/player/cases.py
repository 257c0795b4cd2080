"""Chooses the explanation of each record: the row of the table in `captions.py`, and the values for its templates."""

from collections.abc import Mapping, Sequence
from typing import Any, Final

from ..trace.records import Crashed, ServerState, Started, Step
from ..trace.text import shorten
from .server import LogChange, Server, Span

LABELS_MAX: Final = 3
"""The maximum number of entries that are described with their content."""

Message = Mapping[str, Any]
Labels = Mapping[tuple[int, int], str]
"""The content of entries as text, by index and term."""

Case = tuple[str, dict[str, Any]]
"""The explanation of a record: a key of `CAPTIONS`, and the values that its templates need beside the node's state."""


def case_of(
    record: Started | Step | Crashed,
    before: ServerState,
    server: Server,
    change: LogChange | None,
    labels: Labels,
) -> Case:
    """Choose the explanation of a record.

    before: the state of the server before the record.
    server: the state after it.
    change: what changed in its log.
    """
    if isinstance(record, Started):
        if record.wiped:
            return "starts_wiped", {}
        return "starts" if record.term or record.log else "starts_empty", {}
    if isinstance(record, Crashed):
        return record.how, {}
    entries = _format_entries(change.spans, labels) if change is not None else ""
    return (
        _role_changed(record, before, server.state)
        or _received(record, before, server, change, entries, labels)
        or _local_event(record, before, server, change, entries)
    )


def _format_entries(spans: Sequence[Span], labels: Labels) -> str:
    """Describe appended entries: their indexes, and the content of a few."""
    if not spans:
        return "no entry"
    first, last = spans[0].first_index, spans[-1].last_index
    text = f"entry {first}" if first == last else f"entries {first} to {last}"
    keys = ((index, term) for begin, end, term in spans for index in range(begin, end + 1)[: LABELS_MAX + 1])
    shown = [shorten(labels[key]) for key in keys if key in labels][:LABELS_MAX]
    if not shown:
        return text
    if len(shown) < last - first + 1:
        shown.append("…")
    return f"{text} ({', '.join(shown)})"


def _role_changed(record: Step, before: ServerState, after: ServerState) -> Case | None:
    """Explain a step after which the node has another role, or is a candidate of another term."""
    message = record.message or {}
    match after.role:
        case "leader" if before.role != "leader":
            return "leads_noop" if after.last_index > before.last_index else "leads", {}
        case "candidate" if (before.role, before.term) != (after.role, after.term):
            return "candidate_by_order" if message.get("type") == "TimeoutNow" else "candidate", {}
        case "pre-candidate" if before.role != "pre-candidate" or _requests_pre_vote(record):
            again = (before.role, before.term) == (after.role, after.term)
            return "asks_again" if again else "asks_first", {"next_term": after.term + 1}
        case "follower" if before.role == "leader":
            if after.term > before.term:
                return "steps_down_term", {}
            return "steps_down" if record.event == "tick" else "retires", {}
        case _:
            return None


def _requests_pre_vote(record: Step) -> bool:
    return any(message["type"] == "RequestPreVote" for _, message in record.sent)


def _received(
    record: Step, before: ServerState, server: Server, change: LogChange | None, entries: str, labels: Labels
) -> Case | None:
    message, after = record.message, server.state
    if message is None or record.sender is None:
        return None
    match message["type"]:
        case "RequestVote":
            return _asked_for_vote(record, message, after)
        case "RequestPreVote":
            if _answers(record, "PreVoteAccepted"):
                return "would_vote", {"asked": message["term"]}
            return "would_not_vote", {"reason": _refusal_reason(message, after)}
        case "VoteAccepted":
            return "gets_vote" if after.role == "candidate" else "gets_late_vote", {}
        case "PreVoteAccepted":
            return "gets_pre_vote" if after.role == "pre-candidate" else "gets_late_pre_vote", {}
        case "VoteRejected":
            return "gets_refusal" if after.role == "candidate" else "gets_late_refusal", {}
        case "PreVoteRejected":
            return "gets_pre_refusal" if after.role == "pre-candidate" else "gets_late_refusal", {}
        case "AppendEntries":
            return _appended(record, message, before, after, change, entries)
        case "AppendAccepted" if after.role == "leader":
            if record.reads or change is not None:
                return None
            return _acknowledged(record.sender, message["match_index"], before, server, labels)
        case "AppendRejected" if after.role == "leader":
            return "goes_back", {}
        case "InstallSnapshot":
            return "offered", {}
        case _:
            return None


def _answers(record: Step, kind: str) -> bool:
    return any(to == record.sender and sent["type"] == kind for to, sent in record.sent)


def _asked_for_vote(record: Step, message: Message, after: ServerState) -> Case:
    if _answers(record, "VoteAccepted"):
        return "votes", {}
    if message["term"] < after.term:
        return "refuses_stale", {"asked": message["term"]}
    if after.voted_for not in (None, record.sender):
        return "refuses_second", {}
    theirs = message["last_log_term"], message["last_log_index"]
    if theirs < (after.last_term, after.last_index):
        return "refuses_log", {"their_last": theirs[1], "their_last_term": theirs[0]}
    return "refuses_led", {}


def _refusal_reason(message: Message, after: ServerState) -> str:
    """Describe why a server would not vote for a candidate."""
    if message["term"] <= after.term:
        return f"is already in term {after.term}"
    if (message["last_log_term"], message["last_log_index"]) < (after.last_term, after.last_index):
        return "has a log that is more up to date"
    return "still hears from a leader, or has promised one not to vote for a while"


def _appended(
    record: Step,
    message: Message,
    before: ServerState,
    after: ServerState,
    change: LogChange | None,
    entries: str,
) -> Case:
    if message["term"] < after.term:
        return "stale_leader", {"asked": message["term"]}
    if _answers(record, "AppendRejected"):
        prev = message["prev_log_index"]
        return "mismatch", {"next": prev + 1, "prev": prev, "prev_term": message["prev_log_term"]}
    if change is not None:
        if change.keep < before.last_index:
            return "replaces", {"entries": entries, "kept": change.keep}
        return "appends", {"entries": entries}
    if after.commit_index > before.commit_index:
        return "learns_commit", {}
    if after.term > before.term or before.role != "follower":
        return "follows", {}
    return "hears", {}


def _acknowledged(sender: int, match: int, before: ServerState, leader: Server, labels: Labels) -> Case:
    if leader.state.commit_index > before.commit_index:
        return "commits", {}
    known = leader.matches.get(sender, 0)
    leader.matches[sender] = max(known, match)
    if match <= known or match <= leader.state.commit_index:
        return "answered", {}
    term = leader.term_at(match)
    if term is not None and term < leader.state.term and leader.is_on_majority(match):
        entry = _format_entries([Span(match, match, term)], labels)
        return "acknowledged_old", {"entry": entry, "match_term": term}
    return "acknowledged", {"match": match}


def _is_from_follower(read: Step) -> bool:
    """Whether a follower has sent this read. Leased reads do not count, because they are routine."""
    return read.sender not in (None, read.node) and not read.leased


def _local_event(
    record: Step, before: ServerState, server: Server, change: LogChange | None, entries: str
) -> Case:
    """Explain a step that no message explains."""
    after = server.state
    if record.event in ("snapshotted", "snapshot_fetched") and record.snapshot is not None:
        name = "snapshot_compacts" if record.compacted else "snapshot"
        values = {"snapshot": record.snapshot[0], "compacted": record.compacted}
        return name if record.event == "snapshotted" else "installed", values
    if after.role == "leader" and record.voters and entries:
        name = "commits_members" if after.commit_index > before.commit_index else "members"
        return name, {"entries": entries}
    if change is not None and change.spans:
        return "proposed" if record.event == "proposed" else "appends_own", {"entries": entries}
    if after.commit_index > before.commit_index:
        return "commits" if after.role == "leader" else "learns_commit", {}
    if after.term > before.term:
        return "later_term", {}
    if before.role not in ("follower", after.role):
        return "gives_up", {}
    if record.event == "read_requested" and after.role == "leader" and _is_from_follower(record):
        if record.reads:
            return "reads_for_follower", {"read": record.reads[0][1]}
        return "read_asked_by_follower", {}
    if record.reads:
        return "reads_leased" if record.leased else "reads", {"read": record.reads[0][1]}
    if record.compacted:
        return "compacts", {"compacted": record.compacted}
    match record.event:
        case "persisted":
            return "written", {}
        case "read_requested" if after.role == "leader" and record.sent:
            return "read_asked", {}
        case "transfer_requested" if after.role == "leader":
            return "transfer", {}
        case "tick" | "entries_read" if after.role == "leader" and record.sent:
            return "heartbeat", {}
        case event:
            what = f"receives {record.message['type']}" if record.message else event.replace("_", " ")
            return "other", {"event": what}
