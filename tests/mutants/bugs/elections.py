"""Bugs in votes, terms and majorities (sections 5.1, 5.2, 5.4.1; thesis 9.6)."""

from typing import Final

from tests.mutants.bug import Bug
from totora.raft.core import election, quorum, replication, transitions
from totora.raft.core.state import State

__all__ = ["BUGS"]

BUGS: Final = (
    Bug(
        "vote_not_persisted",
        "A vote is on stable storage before it is sent; otherwise a restarted server could vote again.",
        "PySyncObj#84",
        [(State.promise, "staged.hard_state = self.hard_state", "staged.hard_state = HardState(term, None)")],
        violates=["Persist"],
        tests=["test_crash_before_vote_persisted", "test_all_properties_hold_in_random_runs"],
    ),
    Bug(
        "vote_leaves_before_it_is_durable",
        "A vote is sent after the write that contains it.",
        "PySyncObj#84",
        [
            (
                election.on_request_vote,
                "state.answer(sender, VoteAccepted",
                "state.send(sender, VoteAccepted",
            )
        ],
        violates=["Durability"],
        tests=["test_crash_before_vote_persisted"],
    ),
    Bug(
        "vote_for_everyone_who_asks",
        "A server votes for at most one candidate per term.",
        "paper 5.2",
        [(election.on_request_vote, "and state.hard_state.voted_for in (None, call.candidate_id)", "")],
        violates=["VoteAccepted"],
        tests=[
            "test_5_2_receiver_2_one_vote_per_term",
            "test_5_2_at_most_one_leader_per_term",
            "test_all_properties_hold_in_random_runs",
        ],
    ),
    Bug(
        "log_not_compared",
        "A candidate gets a vote only if its log is at least as up to date as the voter's.",
        "paper 5.4.1",
        [
            (
                election._is_up_to_date,
                "return (last_log_term, last_log_index) >= (state.log.last_term, state.log.last_index)",
                "return True",
            )
        ],
        violates=["HandleRequestVoteRequest"],
        tests=[
            "test_5_4_1_only_a_server_that_holds_all_committed_entries_is_elected",
            "test_all_properties_hold_in_random_runs",
        ],
    ),
    Bug(
        "log_compared_by_its_length_alone",
        "A log with a later last term is more up to date, even if it is shorter.",
        "paper 5.4.1",
        [
            (
                election._is_up_to_date,
                "return (last_log_term, last_log_index) >= (state.log.last_term, state.log.last_index)",
                "return last_log_index >= state.log.last_index",
            )
        ],
        violates=["HandleRequestVoteRequest"],
        tests=["test_5_4_1_vote_requires_up_to_date_log"],
        unlikely="It needs a rare sequence of faults.",
    ),
    Bug(
        "log_compared_by_its_term_alone",
        "Of two logs with the same last term the longer one is more up to date.",
        "paper 5.4.1",
        [
            (
                election._is_up_to_date,
                "return (last_log_term, last_log_index) >= (state.log.last_term, state.log.last_index)",
                "return last_log_term >= state.log.last_term",
            )
        ],
        violates=["HandleRequestVoteRequest"],
        tests=["test_5_4_1_vote_requires_up_to_date_log"],
    ),
    Bug(
        "half_is_a_majority",
        "In a cluster with an even number of voters a majority is more than half.",
        "paper 5.2",
        [(quorum._majority, "len(voters) // 2 + 1", "(len(voters) + 1) // 2")],
        violates=["BecomeLeader"],
        tests=["test_5_2_even_cluster_needs_more_than_half", "test_all_properties_hold_in_random_runs"],
    ),
    Bug(
        "vote_counted_twice",
        "A vote counts once, however often the response arrives.",
        "xraft#27",
        [
            (
                election.on_vote_accepted,
                "role.votes.granted.add(sender)",
                (
                    "role.votes.granted.add(\n"
                    "            sender if sender not in role.votes.granted\n"
                    "            else min(state.configuration.voters - role.votes.granted)\n"
                    "        )"
                ),
            )
        ],
        violates=["BecomeLeader"],
        tests=["test_duplicate_vote_response"],
        unlikely="It needs a rare sequence of faults.",
    ),
    Bug(
        "vote_of_an_earlier_term_counted",
        "A vote counts only in the term in which it was granted.",
        "paper 5.2",
        [(election.on_vote_accepted, "and response.term == state.current_term", "")],
        violates=["BecomeLeader"],
        tests=["test_5_1_stale_response_is_ignored"],
        unlikely="It needs a rare sequence of faults.",
    ),
    Bug(
        "pre_vote_counted_as_vote",
        "A pre-vote is not a vote.",
        "thesis 9.6",
        [
            (
                election.on_pre_vote_accepted,
                "role = state.role",
                (
                    "role = state.role\n"
                    "    if isinstance(role, Candidate) and response.term == state.current_term:\n"
                    "        role.votes.granted.add(sender)\n"
                    "        _count_votes(state, role)"
                ),
            )
        ],
        violates=["BecomeLeader"],
        tests=["test_9_6_late_pre_votes_are_ignored"],
    ),
    Bug(
        "own_vote_counted_before_it_is_durable",
        "A candidate counts its own vote after it is on stable storage.",
        "paper 5.2",
        [
            (
                election._campaign,
                "state.role = candidate",
                (
                    "state.role = candidate\n"
                    "    candidate.votes.granted.add(state.id)\n"
                    "    _count_votes(state, candidate)"
                ),
            )
        ],
        violates=["BecomeLeader"],
        tests=["test_5_2_candidates_own_vote_counts_once_durable"],
        unlikely="It needs a rare sequence of faults.",
    ),
    Bug(
        "leader_stays_at_a_higher_term",
        "A leader that receives a higher term becomes a follower.",
        "paper 5.1",
        [
            (
                transitions.follow,
                "state.promise(term, None)",
                (
                    "state.promise(term, None)\n"
                    "        if isinstance(state.role, Leader) and leader_id is None:\n"
                    "            return state.role"
                ),
            )
        ],
        violates=["BecomeLeader"],
        tests=["test_5_1_higher_term_in_response_converts_to_follower"],
    ),
    Bug(
        "vote_asked_for_with_the_committed_log",
        "A candidate sends the position of its last entry, not of its last committed entry.",
        "paper 5.4.1",
        [
            (
                election._ask_vote,
                "log.last_index",
                "state.commit_index",
            )
        ],
        violates=["RequestVote"],
        tests=["test_5_2_candidate_increments_term_and_requests_votes"],
    ),
    Bug(
        "refused_pre_vote_teaches_no_term",
        "A candidate whose pre-vote is refused because of its old term adopts the newer term. Otherwise it can never win.",
        "etcd#8501",
        [(election.on_pre_vote_rejected, "response.term > state.current_term", "False")],
        tests=["test_prevote_deadlock"],
        unlikely="Another server usually tells it the term, unless a third server is lost at that moment.",
    ),
    Bug(
        "stands_only_once",
        "A candidate that is not elected starts another election.",
        "paper 5.2",
        [
            (
                election.election_timeout,
                "if not state.may_campaign:",
                "if not state.may_campaign or not isinstance(role, Follower):",
            )
        ],
        violates=["not within N virtual seconds"],
        tests=["test_5_2_candidate_retries_after_timeout"],
        unlikely="It needs a rare sequence of faults.",
    ),
    Bug(
        "pre_vote_request_counts_as_a_leader",
        "A request for a pre-vote is not a message from a leader.",
        "thesis 9.6",
        [
            (
                election.on_request_pre_vote,
                "_check_sender(sender, call)",
                "if isinstance(state.role, Follower): state.role.heard_ns = state.now",
            )
        ],
        tests=["test_9_6_granting_pre_votes_changes_no_state"],
    ),
    Bug(
        "pre_vote_request_restarts_the_timer",
        "A request for a pre-vote does not restart the election timer.",
        "thesis 9.6",
        [
            (
                election.on_request_pre_vote,
                "_check_sender(sender, call)",
                "state.role.deadline_ns = state.election_deadline()",
            )
        ],
        tests=["test_9_6_pre_vote_request_is_not_leader_contact"],
    ),
    Bug(
        "vote_while_a_leader_is_heard",
        "A server that hears from a leader grants no vote.",
        "thesis 4.2.3",
        [(election.hears_leader, "state.now - heard_ns < state.settings.election_min_ns", "False")],
        tests=["test_5_2_vote_is_refused_while_leader_is_active"],
    ),
    Bug(
        "higher_term_ignored",
        "A server adopts every higher term.",
        "paper 5.1",
        [(transitions.follow, "if term > state.current_term:", "if term > state.current_term + 100:")],
        tests=["test_5_1_higher_term_in_request_converts_to_follower"],
    ),
    Bug(
        "leader_stays_without_a_majority",
        "A leader steps down if no majority responds.",
        "thesis 6.2",
        [
            (
                replication.check_quorum,
                "if not has_quorum(state.configuration, lambda voter: answers(state, leader, voter)):",
                "if False:",
            )
        ],
        tests=["test_leader_without_quorum_steps_down"],
    ),
)
