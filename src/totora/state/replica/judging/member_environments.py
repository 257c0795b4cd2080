"""`MemberEnvironments`: what a leader decides from the Python and SQLite that the members report."""

from collections.abc import Callable

from ....raft.core.environments import UNNAMED, Note, last_environment
from ....raft.core.messages import StateReport
from ....types import NodeId
from ...fingerprint.environment import agree, environment_of
from ..context import Context
from ..evidence.logged_environments import LoggedEnvironments
from ..repairing.verdict import is_unconfirmed
from .environment_choice import Voter, choose_environment


class MemberEnvironments:
    """Tells the core which environment to put in force, and which members a change must not remove.

    Followers do that too, because the answers must be ready when they win an election.

    own_report: returns what this node tells the members.
    reports: the last report of each member. It is dropped when the member connects, because it may have restarted.
    """

    def __init__(
        self, context: Context, logged: LoggedEnvironments, own_report: Callable[[], StateReport]
    ) -> None:
        self._context, self._raft = context, context.raft
        self._logged, self._own_report = logged, own_report
        self.reports: dict[NodeId, StateReport] = {}

    @property
    def connected(self) -> dict[NodeId, StateReport]:
        return {id: each for id, each in self.reports.items() if id in self._raft.state.linked}

    @property
    def unreported(self) -> set[NodeId]:
        """The connected members whose report is missing. A member without a state machine sends none."""
        state = self._raft.state
        return {id for id in state.linked if state.had_machine[id] and id not in self.reports}

    def review_choice(self, *, is_stranded: bool) -> None:
        """Choose the environment for a term of this node, and put it in force if the node leads.

        is_stranded: this node waits, and can never copy the missed commands. Its environment would then only stop the
            members that have them.
        """
        raft, engine, in_force = self._raft, self._context.engine, self._logged.in_force
        configuration, last_command_index = raft.configuration, raft.log.summary.last_user_index
        voters = {
            id: Voter(
                environment_of(report.program),
                is_serving=(id == raft.id or id in raft.state.linked) and not report.is_waiting,
                is_current=report.applied_index >= last_command_index,
            )
            for id, report in (self.reports | {raft.id: self._own_report()}).items()
            if configuration.is_voter(id)
        }
        has_voter = any(each.environment == in_force for each in voters.values())
        fallback = in_force if is_stranded and has_voter else environment_of(self._context.program)
        chosen = choose_environment(in_force, fallback, voters, configuration)
        if last_environment(self._logged.changes) and any(map(configuration.is_voter, self.unreported)):
            chosen = in_force  # The missing report may be that of the only voter with this environment.
        engine.note_environment(chosen)
        # A leader's term has no note only if the settings allow no batch of that size, so another attempt is useless.
        if raft.role_name == "leader" and last_environment(self._logged.changes) not in (chosen, UNNAMED):
            engine.keep_time(Note(chosen).encode())

    def review_originals(self) -> None:
        """Tell the core which members would go on serving the acknowledged values, so that a change keeps one of them."""
        reports = self.connected | {self._raft.id: self._own_report()}
        waiting = {id for id, each in reports.items() if each.is_waiting}
        dependent = {
            id
            for id, each in reports.items()
            if each.applied_index < self._logged.last_foreign_to(environment := environment_of(each.program))
            or not agree(self._logged.in_force, environment)
        }
        originals, possible = set[NodeId](), set[NodeId]()
        if dependent or waiting or not all(map(self._raft.configuration.is_voter, self.unreported)):
            able = {id for id, each in reports.items() if each.is_trusted and not is_unconfirmed(each)}
            # If no member can execute the next command yet, those that have come furthest must supply their state.
            furthest_index = max(each.applied_index for each in reports.values())
            furthest = {id for id, each in reports.items() if each.applied_index == furthest_index}
            originals = able - dependent - waiting or furthest
            in_force = {
                id
                for id, each in reports.items()
                if agree(environment_of(each.program), self._logged.in_force)
            }
            possible = self.unreported | in_force - waiting - originals
        self._context.engine.note_originals(frozenset(originals), frozenset(possible), frozenset(waiting))
