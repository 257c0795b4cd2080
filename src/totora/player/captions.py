"""The table of explanations: what happened in a step, the rule of the Raft paper behind it, and the function that implements it.

The templates use the numbers of nodes, terms and indexes. `cases.py` chooses the row for a step.
"""

from dataclasses import dataclass
from typing import Final, Literal

Kind = Literal["routine", "change", "important", "fault"]
"""How important a step is. By default, the player hides routine steps."""


@dataclass(frozen=True, slots=True)
class Caption:
    """The explanation that the player shows for one kind of step.

    short: the text in the timeline, as a template for `str.format`.
    why: one sentence that explains the step, also as a template.
    paper: the section of the Raft paper, or of Ongaro's thesis.
    code: the module and the function of totora that implement the rule. Empty: the event comes from outside.
    """

    kind: Kind
    short: str
    why: str
    paper: str
    code: str = ""


CAPTIONS: Final[dict[str, Caption]] = {
    # -- nodes start and end
    "starts": Caption(
        "fault",
        "{node} starts",
        "Node {node} starts as a follower in term {term}, with the term, the vote and the log that are on"
        " its disk.",
        "Figure 2, State",
        "raft.core.raft.Raft.__init__",
    ),
    "starts_empty": Caption(
        "change",
        "{node} starts, its log is empty",
        "Node {node} starts as a follower, and nothing is on its disk yet.",
        "Figure 2, State",
        "raft.core.raft.Raft.__init__",
    ),
    "starts_wiped": Caption(
        "fault",
        "{node} starts without its old data",
        "Node {node} has lost its disk, so it no longer knows its votes and entries, and must not count as "
        "the member that it was.",
        "Figure 2, State: persistent state on all servers",
        "raft.core.raft.Raft.__init__",
    ),
    "rejects_wiped": Caption(
        "important",
        "{node} rejects {sender}, which has lost its data",
        "Node {node} rejects the connection of node {sender}, which has forgotten its votes and its entries, "
        "and could therefore vote twice in a term, or help to elect a leader that lacks a committed entry.",
        "Figure 2, State: persistent state on all servers",
        "raft.wire.handshake._check_peer",
    ),
    "power": Caption(
        "fault",
        "{node} loses power",
        "Node {node} loses power: what it had not yet written to its disk is lost, and the others can go "
        "on while they are a majority.",
        "section 2",
    ),
    "kill": Caption(
        "fault",
        "{node} crashes",
        "The process of node {node} ends without a warning, and the others can go on while they are a "
        "majority.",
        "section 2",
    ),
    "stop": Caption(
        "fault",
        "{node} is stopped",
        "Node {node} is stopped normally, and the others can go on while they are a majority.",
        "section 2",
    ),
    # -- elections
    "asks_first": Caption(
        "important",
        "{node} has heard no leader, and asks whether it could win",
        "Node {node} has heard no leader for its election timeout, and asks the others whether they would "
        "vote for it in term {next_term}, which changes no term yet, so that a node that cannot win disturbs "
        "nobody.",
        "section 5.2; thesis, section 9.6",
        "raft.core.election.election_timeout",
    ),
    "asks_again": Caption(
        "routine",
        "{node} asks again whether it could win",
        "Node {node} still hears no leader, and asks the others again whether they would vote for it in term {next_term}.",
        "thesis, section 9.6",
        "raft.core.election.election_timeout",
    ),
    "candidate": Caption(
        "important",
        "{node} is a candidate in term {term}",
        "Node {node} starts an election: it enters term {term}, votes for itself, and asks all others for"
        " their votes.",
        "Figure 2, Rules for Servers, Candidates",
        "raft.core.election._campaign",
    ),
    "candidate_by_order": Caption(
        "important",
        "{node} is a candidate in term {term}, as the leader asked",
        "The leader transfers its leadership: node {node} starts an election in term {term} at once, "
        "without waiting for a timeout.",
        "thesis, section 3.10",
        "raft.core.election.on_timeout_now",
    ),
    "leads": Caption(
        "important",
        "{node} is the leader of term {term}",
        "Node {node} has the votes of a majority, so it becomes the leader of term {term}, and tells all "
        "others at once.",
        "Figure 2, Rules for Servers, Candidates",
        "raft.core.replication.lead",
    ),
    "leads_noop": Caption(
        "important",
        "{node} is the leader of term {term}, and appends entry {last}",
        "Node {node} has the votes of a majority, so it becomes the leader of term {term}; it appends "
        "entry {last} at once, because only an entry of its own term can commit the older ones.",
        "Figure 2, Rules for Servers, Candidates; section 8",
        "raft.core.replication.lead",
    ),
    "votes": Caption(
        "change",
        "{node} votes for {sender}",
        "Node {node} votes for node {sender} in term {term}: it has given no other vote in this term, and"
        " the log of node {sender} is at least as up to date as its own.",
        "Figure 2, RequestVote RPC, receiver 2",
        "raft.core.election.on_request_vote",
    ),
    "refuses_stale": Caption(
        "change",
        "{node} gives no vote: {sender} is in an old term",
        "Node {node} gives node {sender} no vote, because the request is of term {asked}, and node {node}"
        " is already in term {term}.",
        "Figure 2, RequestVote RPC, receiver 1",
        "raft.core.election.on_request_vote",
    ),
    "refuses_second": Caption(
        "change",
        "{node} gives {sender} no vote: it voted for {voted}",
        "Node {node} gives node {sender} no vote, because it has already voted for node {voted} in term "
        "{term}.",
        "Figure 2, RequestVote RPC, receiver 2",
        "raft.core.election.on_request_vote",
    ),
    "refuses_log": Caption(
        "change",
        "{node} gives {sender} no vote: its own log is newer",
        "Node {node} gives node {sender} no vote, because its own log is more up to date: it ends with "
        "entry {last} of term {last_term}, and that of node {sender} with entry {their_last} of term "
        "{their_last_term}.",
        "section 5.4.1",
        "raft.core.election._is_up_to_date",
    ),
    "refuses_led": Caption(
        "change",
        "{node} gives {sender} no vote: it hears a leader",
        "Node {node} gives node {sender} no vote, because it still hears from a leader, or has promised "
        "one not to vote for a while.",
        "section 6; thesis, section 4.2.3",
        "raft.core.election.hears_leader",
    ),
    "would_vote": Caption(
        "change",
        "{node} would vote for {sender}",
        "Node {node} would vote for node {sender} in term {asked}; this is not a vote yet, and changes "
        "nothing.",
        "thesis, section 9.6",
        "raft.core.election.on_request_pre_vote",
    ),
    "would_not_vote": Caption(
        "change",
        "{node} would not vote for {sender}",
        "Node {node} would not vote for node {sender}, because it {reason}; so node {sender} starts no "
        "election that it cannot win.",
        "thesis, section 9.6",
        "raft.core.election.on_request_pre_vote",
    ),
    "gets_vote": Caption(
        "change",
        "{node} gets the vote of {sender}",
        "Node {node} counts the vote of node {sender}.",
        "section 5.2",
        "raft.core.election.on_vote_accepted",
    ),
    "gets_late_vote": Caption(
        "routine",
        "{node} gets the vote of {sender}, and needs no more",
        "The vote of node {sender} arrives at node {node}, where the election of that term is already over.",
        "section 5.2",
        "raft.core.election.on_vote_accepted",
    ),
    "gets_refusal": Caption(
        "change",
        "{node} gets no vote from {sender}",
        "Node {node} learns that node {sender} does not vote for it.",
        "section 5.2",
        "raft.core.election.on_vote_rejected",
    ),
    "gets_pre_vote": Caption(
        "routine",
        "{node} learns that {sender} would vote for it",
        "Node {node} learns that node {sender} would vote for it; with a majority of such answers it "
        "starts the election.",
        "thesis, section 9.6",
        "raft.core.election.on_pre_vote_accepted",
    ),
    "gets_late_pre_vote": Caption(
        "routine",
        "{node} learns that {sender} would have voted for it",
        "The answer of node {sender} to a pre-vote arrives at node {node} when it is no longer needed.",
        "thesis, section 9.6",
        "raft.core.election.on_pre_vote_accepted",
    ),
    "gets_pre_refusal": Caption(
        "routine",
        "{node} learns that {sender} would not vote for it",
        "Node {node} learns that node {sender} would not vote for it, so it starts no election yet, and "
        "its term stays as it is.",
        "thesis, section 9.6",
        "raft.core.election.on_pre_vote_rejected",
    ),
    "gets_late_refusal": Caption(
        "routine",
        "{node} learns that {sender} did not support it",
        "The answer of node {sender} arrives at node {node} when it is no longer needed.",
        "section 5.2",
        "raft.core.election.on_vote_rejected",
    ),
    "gives_up": Caption(
        "change",
        "{node} is a follower again",
        "Node {node} gives up its attempt to become the leader, and is a follower again.",
        "section 5.2",
        "raft.core.election._back_to_follower",
    ),
    "steps_down_term": Caption(
        "important",
        "{node} no longer leads: there is a later term {term}",
        "Node {node} led until it received a message of the later term {term}, so now it is a follower.",
        "Figure 2, Rules for Servers, All Servers",
        "raft.core.transitions.follow",
    ),
    "steps_down": Caption(
        "important",
        "{node} no longer leads: it reaches no majority",
        "Node {node} gives up its leadership, because it got no answers from a majority for an election "
        "timeout, or its disk does not respond.",
        "thesis, section 6.2",
        "raft.core.replication.check_quorum",
    ),
    "retires": Caption(
        "important",
        "{node} no longer leads: it is no longer a member",
        "Node {node} was removed from the members, so it gives up its leadership.",
        "section 6; thesis, section 4.2.2",
        "raft.core.transfer.retire",
    ),
    "later_term": Caption(
        "change",
        "{node} enters term {term}",
        "Node {node} received a message of the later term {term}, so it enters this term as a follower.",
        "Figure 2, Rules for Servers, All Servers",
        "raft.core.transitions.follow",
    ),
    "follows": Caption(
        "change",
        "{node} follows {sender}, the leader of term {term}",
        "Node {node} hears from node {sender}, the leader of term {term}, and follows it.",
        "Figure 2, Rules for Servers, Candidates",
        "raft.core.transitions.follow_leader",
    ),
    # -- the log
    "proposed": Caption(
        "change",
        "{node} appends {entries}",
        "A client sent a command to the leader, node {node}, which appends it to its log as {entries} and"
        " sends it to the others.",
        "Figure 2, Rules for Servers, Leaders",
        "raft.core.proposals.proposed",
    ),
    "appends_own": Caption(
        "change",
        "{node} appends {entries}",
        "The leader, node {node}, appends {entries} to its log, and sends this to the others.",
        "Figure 2, Rules for Servers, Leaders",
        "raft.core.replication.append_own",
    ),
    "appends": Caption(
        "change",
        "{node} appends {entries}",
        "Node {node} has the entry before it in common with the leader, node {sender}, so it appends "
        "{entries}, and acknowledges this once it is on its disk.",
        "Figure 2, AppendEntries RPC, receiver 4",
        "raft.core.replication.on_append_entries",
    ),
    "replaces": Caption(
        "change",
        "{node} deletes all entries after {kept}, and appends {entries}",
        "The log of node {node} differs from that of the leader, node {sender}: it deletes all entries "
        "after {kept}, none of which were committed, and appends {entries}.",
        "Figure 2, AppendEntries RPC, receiver 3",
        "raft.core.replication._store",
    ),
    "mismatch": Caption(
        "change",
        "{node} cannot append yet: its log differs before entry {next}",
        "Node {node} rejects the message of the leader, node {sender}, because its log has no entry "
        "{prev} of term {prev_term}, which the new entries follow; if this answer reaches the leader, it "
        "tries again from an earlier entry.",
        "Figure 2, AppendEntries RPC, receiver 2",
        "raft.core.replication.on_append_entries",
    ),
    "stale_leader": Caption(
        "change",
        "{node} rejects {sender}, the leader of an old term",
        "Node {node} rejects the message of node {sender}, because it is of the old term {asked}, and "
        "node {node} is in term {term}.",
        "Figure 2, AppendEntries RPC, receiver 1",
        "raft.core.replication.on_append_entries",
    ),
    "learns_commit": Caption(
        "change",
        "{node} learns that entries up to {commit} are committed",
        "The leader told node {node} that the entries up to {commit} are committed, so node {node} "
        "executes them, too.",
        "Figure 2, AppendEntries RPC, receiver 5",
        "raft.core.state.State.commit",
    ),
    "commits": Caption(
        "change",
        "{node} commits entries up to {commit}",
        "The leader, node {node}, commits the entries up to {commit}, because a majority has them on "
        "disk, and the newest of them is of the leader's own term {term}.",
        "Figure 2, Rules for Servers, Leaders; section 5.4.2",
        "raft.core.replication.advance_commit",
    ),
    "acknowledged": Caption(
        "change",
        "{node} learns that {sender} has entries up to {match}",
        "Node {sender} has the entries up to {match} on its disk; the leader, node {node}, commits an "
        "entry once a majority has it.",
        "Figure 2, Rules for Servers, Leaders",
        "raft.core.replication.on_append_accepted",
    ),
    "acknowledged_old": Caption(
        "important",
        "{node} must not commit {entry} yet",
        "A majority has {entry}, but it is of the old term {match_term}; the leader, node {node}, must not "
        "commit it before an entry of its own term {term} is on a majority, because until then another "
        "leader can still replace it.",
        "section 5.4.2 and Figure 8",
        "raft.core.replication.advance_commit",
    ),
    "goes_back": Caption(
        "change",
        "{node} tries again with earlier entries for {sender}",
        "The log of node {sender} does not match yet, so the leader, node {node}, tries again from an "
        "earlier entry.",
        "Figure 2, Rules for Servers, Leaders",
        "raft.core.replication.on_append_rejected",
    ),
    "heartbeat": Caption(
        "routine",
        "{node} sends heartbeats",
        "The leader, node {node}, sends a message to each follower, so that none of them starts an election.",
        "Figure 2, Rules for Servers, Leaders",
        "raft.core.replication.heartbeat",
    ),
    "hears": Caption(
        "routine",
        "{node} hears from the leader, {sender}",
        "Node {node} hears from the leader, node {sender}, and waits for another election timeout.",
        "section 5.2",
        "raft.core.replication.on_append_entries",
    ),
    "answered": Caption(
        "routine",
        "{sender} answers {node}",
        "Node {sender} answered the leader, node {node}, which knows that it still reaches it.",
        "section 5.3",
        "raft.core.replication.on_append_accepted",
    ),
    "written": Caption(
        "routine",
        "{node} has written to its disk",
        "Data that node {node} wrote is on its disk now, and messages that depend on it may be sent.",
        "Figure 2, State: updated on stable storage before responding to RPCs",
        "raft.core.state.State.persisted",
    ),
    # -- reads
    "reads": Caption(
        "change",
        "{node} answers a read as of entry {read}",
        "Node {node} knows that it still leads, so it answers a read with everything up to entry {read}, "
        "without writing to the log.",
        "section 8; thesis, section 6.4",
        "raft.core.reads.advance_reads",
    ),
    "reads_for_follower": Caption(
        "change",
        "{node} is asked by {sender}, and answers its read as of entry {read}",
        "Node {sender} has asked the leader, node {node}, on behalf of a client; node {node} knows that it "
        "still leads, so it answers that the read must include everything up to entry {read}.",
        "section 8; thesis, section 6.4",
        "raft.core.reads.read_requested",
    ),
    "read_asked_by_follower": Caption(
        "change",
        "{node} is asked by {sender} to confirm a read",
        "Node {sender} has asked the leader, node {node}, on behalf of a client; node {node} first makes "
        "sure that it still leads.",
        "section 8; thesis, section 6.4",
        "raft.core.reads.read_requested",
    ),
    "reads_leased": Caption(
        "routine",
        "{node} answers a read as of entry {read}, by its lease",
        "Node {node} answers a read at once, because a majority has promised not to elect another leader "
        "for some time.",
        "thesis, section 6.4.1",
        "raft.core.leases.holds_lease",
    ),
    "read_asked": Caption(
        "change",
        "{node} is asked to read",
        "A client wants to read; node {node} first makes sure that it still leads, by a round of heartbeats.",
        "section 8; thesis, section 6.4",
        "raft.core.reads.read_requested",
    ),
    # -- snapshots, members, transfer
    "snapshot": Caption(
        "change",
        "{node} has a snapshot up to entry {snapshot}",
        "Node {node} has written its state up to entry {snapshot} to a snapshot, and may remove these "
        "entries from its log later.",
        "section 7",
        "raft.core.snapshots.snapshotted",
    ),
    "snapshot_compacts": Caption(
        "change",
        "{node} has a snapshot up to entry {snapshot}, and removes the entries up to {compacted}",
        "Node {node} has written its state up to entry {snapshot} to a snapshot, and removes the entries up "
        "to {compacted} from its log.",
        "section 7",
        "raft.core.snapshots.snapshotted",
    ),
    "compacts": Caption(
        "change",
        "{node} removes the entries up to {compacted}",
        "Node {node} removes the entries up to {compacted} from its log, because a snapshot contains them.",
        "section 7",
        "raft.core.snapshots.compact",
    ),
    "offered": Caption(
        "change",
        "{node} is offered a snapshot by {sender}",
        "Node {node} needs entries that the leader, node {sender}, has already removed from its log, so "
        "the leader offers its snapshot.",
        "section 7, Figure 13",
        "raft.core.snapshots.on_install_snapshot",
    ),
    "installed": Caption(
        "change",
        "{node} installs a snapshot up to entry {snapshot}",
        "Node {node} replaces its state with the snapshot of the leader, which contains everything up to "
        "entry {snapshot}.",
        "section 7, Figure 13",
        "raft.core.snapshots.snapshot_fetched",
    ),
    "members": Caption(
        "important",
        "{node} appends {entries}, and uses these members",
        "The leader, node {node}, appends {entries}, and uses these members from now on, even before the "
        "entry is committed.",
        "section 6",
        "raft.core.membership.advance_change",
    ),
    "commits_members": Caption(
        "important",
        "{node} commits entries up to {commit}, and appends {entries}",
        "The leader, node {node}, commits the entries up to {commit}, so the change of the members can take "
        "its next step: the leader appends {entries}, and uses these members from now on.",
        "section 6",
        "raft.core.membership.advance_change",
    ),
    "transfer": Caption(
        "change",
        "{node} is asked to transfer its leadership",
        "Node {node} is asked to transfer its leadership; it first makes sure that the new leader has all"
        " entries.",
        "thesis, section 3.10",
        "raft.core.transfer.transfer_requested",
    ),
    # -- everything else
    "other": Caption(
        "routine",
        "{node}: {event}",
        "Node {node} handles the event {event}, which changes neither its term nor its log.",
        "no rule of the paper",
        "raft.core.raft.Raft.step",
    ),
}
"""All explanations, by the name that `cases.py` uses."""
