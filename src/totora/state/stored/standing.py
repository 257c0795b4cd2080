"""Three tables that say what a node does about data on disk that may be wrong. They know no node, no clock and no file.

In each table, the first line that applies decides. `StoredAuditor` supplies the facts, and carries the answer out.
`judging.rights` says what the node may do meanwhile. Several tables read these facts:

is_judged: the data is already known to differ from the logged checksums, or from other members.
is_unchecked: the results of replayed commands are not compared yet.
is_holding: calls wait, for that comparison or for a copy of a member's data.
is_flagged: the data has a replay flag.
knows_members: the node knows the current members, and has a report from each connected one.
can_compare: a comparison of the states could confirm the data.
"""

from typing import Literal, NamedTuple

type Step = Literal["end hold", "check results", "review hold", "seek evidence"]
type Cause = Literal["halted", "judged", "held", "uncomparable"]


def next_step(*, is_judged: bool, is_unchecked: bool, is_holding: bool, is_flagged: bool) -> Step | None:
    """Return the work that is due, or None if there is none."""
    if is_judged and is_holding:
        return "end hold"  # The verdict decides from now on whether calls wait.
    if is_unchecked:
        return "check results"
    if is_holding:
        return "review hold"
    return "seek evidence" if is_flagged and not is_judged else None


def repair_cause(
    *,
    is_halted: bool,
    may_repair_halt: bool,
    is_pausing: bool,
    is_judged: bool,
    is_refusal_unsaved: bool,
    has_replay: bool,
    knows_members: bool,
    is_unchecked: bool,
    is_holding: bool,
    awaits_copy: bool,
    may_copy: bool,
    can_compare: bool,
) -> Cause | None:
    """Return why the node needs the data of a member without an operator's request, or None if it needs none.

    is_halted: it cannot repeat a record of the leader.
    may_repair_halt: another SQLite may explain that, and attempts are left.
    is_pausing: it has copied lately, and the leader's next records may cause the same difference again.
    is_refusal_unsaved: its replay must never be served, but the audit file does not say so yet.
    has_replay: it has a replayed command that is not known to be original, or does not dare to replay one.
    awaits_copy: a member may still supply better data, and the replay is not known to be safe.
    may_copy: the pause before it seeks evidence is over, and no restore of a copy has failed.
    """
    if is_halted:
        return "halted" if may_repair_halt else None
    if is_pausing:
        return None
    if is_judged:
        # A restart must refuse this data too, so the repair waits until the audit file says so.
        return None if is_refusal_unsaved else "judged"
    if not (has_replay and knows_members) or is_unchecked:
        return None
    if is_holding:
        return "held" if awaits_copy else None
    return "uncomparable" if may_copy and not can_compare else None


class BackupAnswer(NamedTuple):
    """Whether a backup may copy the data now, and whether the node must ask for a comparison for its sake."""

    may_copy: bool
    needs_comparison: bool


def backup_answer(
    *,
    is_flagged: bool,
    stands_apart: bool,
    is_final: bool,
    knows_members: bool,
    sees_better: bool,
    sees_original: bool,
    can_compare: bool,
) -> BackupAnswer:
    """Decide about a request for a backup.

    A restored cluster would take an unconfirmed effect for the acknowledged one, so a backup waits while a connected
    member has better data. An absent member does not count, or it would prevent all backups.

    stands_apart: the node is outvoted or disputed, which the check of the backup reports.
    is_final: no comparison can come that is worth waiting for, or the backup has only the log.
    sees_better: the data of a connected member is trusted further along the log.
    sees_original: such a member has no flag at all.
    """
    if not is_flagged or stands_apart or is_final:
        return BackupAnswer(may_copy=True, needs_comparison=False)
    return BackupAnswer(knows_members and not sees_better, sees_original and can_compare)
