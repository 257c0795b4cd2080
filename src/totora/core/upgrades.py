"""An upgrade that the leader prepares before it appends it: after a hold, and if the version has migrations.

    begin: build the entry, and append nothing else -> the node tries the migrations -> end: append it, or the failure

The entry directly follows the state on which the migrations have succeeded, and has the time with which they ran. So they
succeed on every replica (docs/design/rules.md).
"""

from __future__ import annotations

from .batch import Kind
from .events import UpgradeBegun, UpgradeEnded
from .reads import advance_reads
from .replication import append, append_own, begin_upgrade, replicate
from .roles import Leader
from .state import State
from .version_numbers import includes
from .versions import final_rules, final_version


def upgrade_changed(state: State, event: UpgradeBegun | UpgradeEnded) -> None:
    """Begin or end an upgrade, if this server leads."""
    leader = state.role
    if not isinstance(leader, Leader):
        return
    if isinstance(event, UpgradeEnded):
        _end(state, leader, event)
    elif leader.upgrade is None and not leader.is_leaving:
        begin_upgrade(state, leader)


def _end(state: State, leader: Leader, event: UpgradeEnded) -> None:
    batch, leader.upgrade = leader.upgrade, None
    if batch is None:
        return
    # A change of the members is not delayed by an upgrade, and a member may have gone back meanwhile.
    is_next = batch.first_index == state.log.last_index + 1 and not leader.is_leaving
    is_known = includes(final_version(state), batch.machine_version) and final_rules(state) >= batch.rules
    if event.has_succeeded and is_next and is_known:
        append(state, leader, batch)
        replicate(state, leader, (batch,))
    elif event.note and not leader.is_leaving:
        append_own(state, leader, Kind.NOOP, event.note)
    else:
        leader.upgrade_index = 0
        advance_reads(state, leader)
