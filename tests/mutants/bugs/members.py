"""Bugs in changes of the members (thesis, chapter 4; paper, section 6)."""

from typing import Final

from tests.mutants.bug import Bug
from totora.raft.core import election, membership, quorum, transfer
from totora.raft.core.configuration import Configuration
from totora.raft.core.raft import Raft
from totora.raft.core.state import State
from totora.raft.core.summary import LogSummary
from totora.raft.links.tcp import Links
from totora.raft.node.founding import Founding
from totora.raft.node.node_links import NodeLinks
from totora.raft.wire import handshake

__all__ = ["BUGS"]

BUGS: Final = (
    Bug(
        "last_answering_majority_given_up",
        "A change of the members keeps a majority that has applied the log.",
        "docs/design/members.md",
        [(membership._must_apply_first, "applied_index < goal.commit_index", "False")],
        tests=["test_needed_voter_applies_the_log_before_it_votes", "test_removal_waits_for_a_needed_voter"],
        unlikely="It needs a log that takes long to execute.",
    ),
    Bug(
        "vote_withheld_without_need",
        "A lagging node gets its vote at once if a majority of the new voters can answer without it.",
        "docs/design/members.md",
        [(membership._must_apply_first, " and not has_quorum(step, can_answer)", "")],
        tests=["test_lagging_node_votes_at_once_unless_waiting_helps"],
        unlikely="It needs a log that takes long to execute.",
    ),
    Bug(
        "change_before_an_entry_of_the_term",
        "A leader changes the members only after it has committed an entry of its own term.",
        "raft-dev 2015",
        [(membership._may_step, "max(latest_index, leader.first_index)", "latest_index")],
        violates=["Configuration"],
        tests=["test_config_needs_current_term"],
        unlikely="It needs a rare sequence of faults.",
    ),
    Bug(
        "change_before_the_last_one_is_committed",
        "A configuration is committed before the next one is appended.",
        "thesis 4.1",
        [(membership._may_step, "max(latest_index, leader.first_index)", "leader.first_index")],
        violates=["Configuration"],
        tests=["test_cancellation_waits_for_the_step_before_it"],
    ),
    Bug(
        "joint_consensus_left_out",
        "The set of voters changes through a joint configuration of the old and the new set.",
        "paper 6",
        [(Configuration.joint, "voters_old=self.voters", "voters_old=frozenset()")],
        violates=["Configuration"],
        tests=["test_6_new_voter_catches_up_before_joint_consensus"],
    ),
    Bug(
        "joint_consensus_of_the_new_set_twice",
        "A joint configuration contains the old voters, not the new ones twice.",
        "paper 6",
        [(Configuration.joint, "voters_old=self.voters", "voters_old=voters")],
        violates=["Configuration"],
        tests=["test_6_new_voter_catches_up_before_joint_consensus"],
    ),
    Bug(
        "old_majority_not_asked_for_a_commit",
        "During joint consensus a commit needs a majority of the old voters.",
        "paper 6",
        [
            (
                quorum.committed_index,
                "return min(index, _majority_holds(old, match_index)) if old else index",
                "return index",
            )
        ],
        violates=["AdvanceCommitIndex"],
        tests=["test_6_in_joint_consensus_neither_majority_decides_alone"],
    ),
    Bug(
        "new_majority_not_asked_for_a_commit",
        "During joint consensus a commit needs a majority of the new voters.",
        "paper 6",
        [
            (
                quorum.committed_index,
                "return min(index, _majority_holds(old, match_index)) if old else index",
                "return _majority_holds(old, match_index) if old else index",
            )
        ],
        violates=["AdvanceCommitIndex"],
        tests=["test_6_in_joint_consensus_neither_majority_decides_alone"],
    ),
    Bug(
        "old_majority_not_asked_for_a_vote",
        "During joint consensus an election and a read need a majority of each set.",
        "paper 6",
        [(quorum.has_quorum, "(configuration.voters, configuration.voters_old)", "(configuration.voters,)")],
        violates=["ReadIndex"],
        tests=["test_6_joint_election_needs_both_majorities"],
        unlikely="It needs a rare sequence of faults.",
    ),
    Bug(
        "acknowledgements_of_learners_counted",
        "Acknowledgements of learners do not count for a commit.",
        "thesis 4.2.1",
        [
            (
                quorum.committed_index,
                "index = _majority_holds(configuration.voters, match_index)",
                "index = _majority_holds([m.id for m in configuration.members], match_index)",
            )
        ],
        violates=["AdvanceCommitIndex"],
        tests=["test_learners_do_not_commit"],
    ),
    Bug(
        "learners_stand_for_election",
        "Learners and removed servers do not start elections.",
        "thesis 4.2.1",
        [(election.election_timeout, "if not state.may_campaign:", "if False:")],
        violates=["Timeout"],
        tests=["test_6_learner_never_campaigns"],
        unlikely="It needs a rare sequence of faults.",
    ),
    Bug(
        "truncated_configuration_stays_in_force",
        "If a configuration entry is truncated, the previous configuration applies again.",
        "thesis 4.1",
        [
            (
                LogSummary.truncate_after,
                "self.configurations.pop()",
                "continue",
            )
        ],
        violates=["Log Summary", "Configuration"],
        tests=["test_config_rolled_back"],
    ),
    Bug(
        "joint_consensus_never_left",
        "A leader appends the new configuration after the joint one is committed.",
        "paper 6",
        [(membership.advance_change, "_append(state, leader, configuration.settled())", "return")],
        violates=["not within N virtual seconds"],
        tests=["test_6_new_voter_catches_up_before_joint_consensus"],
    ),
    Bug(
        "change_of_an_earlier_leader_dropped",
        "A new leader completes a membership change that it finds in its log.",
        "thesis 4.3",
        [
            (
                membership.advance_change,
                "if configuration.voters_old:",
                "if configuration.voters_old and changing:",
            )
        ],
        violates=["not within N virtual seconds"],
        tests=["test_6_new_leader_completes_change"],
    ),
    Bug(
        "removed_leader_stays",
        "A leader that removed itself steps down once the change is committed.",
        "thesis 4.2.2",
        [(membership._complete, "transfer.retire(state, leader)", "pass")],
        violates=["not within N virtual seconds"],
        tests=["test_6_removed_leader_transfers_after_commit"],
        unlikely="It needs a rare sequence of faults.",
    ),
    Bug(
        "demoted_leader_stays",
        "A leader that demoted itself steps down once the change is committed.",
        "thesis 4.2.2",
        [
            (
                membership._complete,
                "not configuration.is_voter(state.id)",
                "configuration.member(state.id) is None",
            )
        ],
        tests=["test_6_demoted_leader_transfers_and_stays_a_learner"],
    ),
    Bug(
        "demotion_without_joint_consensus",
        "A voter loses its vote through a joint configuration, also if it stays a member.",
        "paper 6",
        [
            (
                Configuration.joint,
                "voters_old=self.voters",
                "voters_old=frozenset() if demoted else self.voters",
            )
        ],
        violates=["Configuration"],
        tests=["test_6_demoted_voter_gets_the_log_and_has_no_vote"],
        unlikely="Few of the changes in a run are demotions.",
    ),
    Bug(
        "learner_told_to_lead",
        "The leadership is transferred to voters only.",
        "thesis 3.10",
        [
            (transfer.successor, "and peer in state.configuration.voters", ""),
            (
                transfer.transfer_requested,
                "or not state.configuration.is_voter(target)",
                "",
            ),
        ],
        violates=["TimeoutNow"],
        tests=["test_6_no_transfer_to_a_learner"],
        unlikely="It needs a rare sequence of faults.",
    ),
    Bug(
        "strangers_refused",
        "A server accepts entries from a leader that is not in its own configuration.",
        "thesis 4.1",
        [
            (
                handshake._check_peer,
                "if _has_newer_configuration(hello.membership, hello.cluster_id, local):",
                "if False:",
            )
        ],
        violates=["not within N virtual seconds"],
        tests=["test_peer_with_newer_membership_is_accepted"],
    ),
    Bug(
        "streams_of_a_former_member_kept",
        "A member that is added again starts with a new connection.",
        "design/members.md",
        [(Links._forget, "end.abort()", "pass")],
        violates=["not within N virtual seconds"],
        tests=["test_forgotten_peer_connects_again"],
        unlikely="It needs a rare sequence of faults.",
    ),
    Bug(
        "directory_of_a_former_member_remembered",
        "The leader records the current data directory of each member.",
        "design/members.md",
        [(Raft._dispatch, "state.store_ids.pop(event.peer, None)", "pass")],
        tests=["test_wiped_node_is_removed_and_readded"],
        unlikely="A member must lose its disk, be removed and be added again with the same ID under one leader.",
    ),
    Bug(
        "acknowledgements_of_another_directory_counted",
        "An acknowledgement counts only for the data directory that sent it.",
        "design/members.md",
        [
            (
                membership._is_new,
                "return known is None or (known.store_id != member.store_id and not before.is_voter(member.id))",
                "return known is None",
            )
        ],
        tests=["test_acks_from_other_data_directory_are_discarded"],
        unlikely="A message of the former node must arrive between two steps of the change.",
    ),
    Bug(
        "earlier_member_taken_for_itself",
        "A configuration names an added node only if it contains its data directory.",
        "totora 0.2.0",
        [(State._is_member, "member = configuration.member(self.id)", "return True")],
        violates=["Rejoin"],
        tests=["test_lost_node_rejoins", "test_joining_server_ignores_its_predecessor"],
    ),
    Bug(
        "edited_list_founds_a_cluster",
        "An empty node founds no cluster if a listed node has one with other founders.",
        "totora 0.7.0",
        [(Founding.received, "if self._in_other_cluster:", "if False:")],
        violates=["One Cluster"],
        tests=["test_edited_list_starts_no_second_cluster"],
    ),
    Bug(
        "founded_before_the_answers",
        "An empty node waits for the answers of the listed nodes before it founds a cluster.",
        "design/members.md",
        [(Founding.received, "if self._awaited:", "if False:")],
        violates=["One Cluster"],
        tests=["test_edited_list_starts_no_second_cluster"],
    ),
    Bug(
        "stopped_node_taken_for_an_empty_one",
        "A listed node that is down may have a cluster, so an empty node waits for it.",
        "totora 0.17.0",
        [
            (
                NodeLinks.unreachable,
                "if peer in self",
                "self.founding.answered(peer, None)\n    if peer in self",
            )
        ],
        violates=["One Cluster"],
        tests=["test_cluster_begins_only_with_all_listed_nodes"],
    ),
    Bug(
        "learner_gives_no_vote",
        "A server votes even if its own log does not list it as a voter.",
        "thesis 4.1",
        [
            (
                election.on_request_vote,
                "and _is_up_to_date(",
                "and state.configuration.is_voter(state.id) and _is_up_to_date(",
            )
        ],
        tests=["test_promoted_learner_votes"],
    ),
    Bug(
        "promoted_before_catching_up",
        "A new server becomes a voter after it has caught up.",
        "thesis 4.2.1",
        [(membership._end_rounds, "and leader.progress[joiner].match_index >= catch_up.target_index", "")],
        tests=["test_4_2_1_slow_catch_up_round_is_repeated"],
    ),
)
