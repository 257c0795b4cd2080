"""Bugs that give no wrong answer, but let one stuck part stop healthy ones. Release 0.4.0 had each of them."""

from typing import Final

from tests.mutants.bug import Bug
from totora.classes.declaring.timers import Timers
from totora.classes.ready_made.endings import Endings
from totora.raft.client.connection import ClusterConnection
from totora.raft.client.progress import Progress
from totora.raft.client.sender import Sender
from totora.raft.core.transitions import follow_leader
from totora.raft.links.tcp import Links
from totora.raft.session.pending import LeaderRequests

__all__ = ["BUGS"]

BUGS: Final = (
    Bug(
        "each_call_restarts_the_wait",
        "A client leaves a silent node, however short the timeouts of its calls are.",
        "design/network.md",
        [
            (
                Sender.flush_soon,
                "self._connection.dial()",
                (
                    "for lane in () if self._requests.are_outstanding else self._connection.progress._lanes.values():\n"
                    "        lane.owed.clear()\n"
                    "    self._connection.dial()"
                ),
            )
        ],
        ["each client advances"],
        ["test_leaves_a_useless_node_with_any_timeout"],
    ),
    Bug(
        "commands_have_no_limit",
        "A client leaves a node that answers pings, but no commands.",
        "design/network.md",
        [(Progress._due_ns.fget, "self._commands, ", "")],
        ["each client advances"],
        ["test_stale_reads_hide_no_stuck_commands"],
    ),
    Bug(
        "refusal_resets_all_limits",
        "The time for a handshake grows for each address, whatever happens at the others.",
        "design/network.md",
        [
            (
                ClusterConnection._ended,
                "if end.is_late:",
                "if not end.is_late:\n        self._limits.grown.clear()\n    else:",
            )
        ],
        ["each client advances"],
        ["test_slow_handshakes_succeed_while_a_node_is_down"],
    ),
    Bug(
        "late_entries_are_a_sign_of_life",
        "Messages that remain from a lost link do not delay an election.",
        "design/failover.md",
        [(follow_leader, "leader_id not in state.linked", "False")],
        ["an election follows the death of a leader at once"],
        ["test_remains_of_a_lost_link_are_no_sign_of_life"],
    ),
    Bug(
        "replaced_connection_is_not_reported",
        "Both nodes report each replaced connection as a new link.",
        "design/failover.md",
        [
            (
                Links._inbound_opened,
                "if role in peer.inbound:",
                'if role == "control" and role in peer.inbound:',
            )
        ],
        tests=["test_both_nodes_report_a_replaced_connection_as_a_new_link"],
    ),
    Bug(
        "lost_request_is_not_repeated",
        "Over UDP, a request to the leader is repeated until there is an answer.",
        "design/network.md",
        [(LeaderRequests.outgoing, "now + self._retransmit_ns if self._retransmit_ns else FAR_NS", "FAR_NS")],
        tests=["test_any_lost_datagram_of_a_transfer_is_repeated"],
    ),
    Bug(
        "past_timer_keeps_its_time",
        "A timer for a past time follows those that are due.",
        "appendix/design/timers.md",
        [(Timers.add_late, "now_ns if is_fair else due_ns", "due_ns")],
        ["no timer starves another"],
        ["test_timer_for_the_past_follows_those_that_are_due"],
        workload="timers",
    ),
    Bug(
        "returned_job_is_always_first",
        "Other jobs pass one that keeps returning.",
        "appendix/guide/jobs.md",
        [(Endings.lets_others_pass, "return True", "return False")],
        ["no job blocks its queue"],
        ["test_other_jobs_pass_a_job_that_keeps_returning"],
        workload="holding",
    ),
)
