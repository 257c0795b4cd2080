"""All cases of `weigh_doubt`, for a state whose doubt begins at entry 10, and that was compared at entry 20."""

import pytest
from msgspec.structs import replace

from totora.raft.core.messages import DataReport, Provenance, StateReport, StateView
from totora.state.replica.judging.doubt import weigh_doubt

VIEW = StateView(20, 0, False, 19, snapshot_checksum=7)
ORIGINAL = StateReport(is_trusted=True, applied_index=30, provenance=Provenance(judged_index=30))
TRAITS = {
    "same": {"views": (VIEW,)},
    "other": {"views": (replace(VIEW, snapshot_checksum=8),)},
    "elsewhere": {"views": (replace(VIEW, index=15),)},
    "lagging": {"applied_index": 9},
    "comparing": {"provenance": Provenance(judged_index=19)},
    "unchecked": {"is_trusted": False},
    "diverged": {"is_trusted": False, "diverged": "it differs"},
    "quarantined": {"is_quarantined": True},
    "classes": {"provenance": None},
    "gone": {},
    **{f"doubt-{index}": {"data": DataReport(index - 1, None, 0, 0, "")} for index in (5, 10, 11, 15)},
}

# A member is "absent" or "silent" if it has never reported, and "absent" or "gone" if it is not connected.
# this node | member 2 | member 3 | outcome
TABLE = """
- | same | absent | confirmed 2
- | other | same | confirmed 3
- | comparing | same | confirmed 3
new-command | same | absent | confirmed 2
- | same doubt-10 | other doubt-5 | best
uncompared | doubt-10 | doubt-10 | best
- | doubt-10 | same quarantined | best
- | doubt-10 | other diverged | best
new-command | doubt-10 | absent | best
new-command | doubt-10 | lagging | best
new-command | doubt-10 | doubt-10 gone | best
- | other | absent | copy
- | elsewhere | absent | copy
- | same doubt-10 | other | copy
- | same doubt-15 | other | copy
- | same doubt-11 | other doubt-15 | copy
- | other doubt-11 | absent | copy
- | other | comparing gone | copy
new-command | doubt-10 | other | copy
- | classes | absent | copy
calls-wait | other classes | absent | copy
calls-wait | classes | absent | wait
calls-wait new-command | doubt-10 | absent | wait
- | same doubt-10 | absent | wait
- | other doubt-10 | absent | wait
- | doubt-10 | doubt-10 gone | wait
- | doubt-10 | silent | wait
- | doubt-10 | lagging | wait
- | other doubt-11 | same doubt-15 | best
- | doubt-10 | same unchecked | wait
- | other | comparing | wait
uncompared | other | other | wait
new-command | doubt-10 | silent | wait
new-command | doubt-10 | other gone | wait
new-command follows-2 | doubt-10 | absent | wait
new-command follows-2 | same doubt-15 | absent | wait
new-command follows-2 | same | absent | confirmed 2
new-command follows-2 | doubt-10 gone | absent | wait
new-command follows-2 | diverged | absent | best
new-command | same doubt-15 | absent | best
new-command | same doubt-15 | silent | wait
new-command | same doubt-15 | other gone | wait
follows-2 | doubt-10 | doubt-5 | wait
follows-2 | doubt-5 | doubt-10 | serve
follows-2 | doubt-5 | doubt-5 | serve
follows-2 | doubt-5 | absent | wait
follows-2 | other doubt-11 | same doubt-15 | wait
- | same doubt-15 | absent | wait
"""


@pytest.mark.parametrize("row", TABLE.strip().splitlines())
def test_outcome_of_a_doubt(row):
    own, *members, expected = (cell.split() for cell in row.split("|"))
    reports = {
        id: replace(ORIGINAL, **{name: value for each in traits for name, value in TRAITS[each].items()})
        for id, traits in enumerate(members, 2)
        if traits not in (["absent"], ["silent"])
    }
    connected = [id for id, traits in enumerate(members, 2) if not {"absent", "gone"} & set(traits)]
    views = [] if "uncompared" in own else [VIEW]
    outcome = weigh_doubt(
        10,
        views,
        reports,
        connected,
        lacks_member=len(connected) < 2,
        is_served="calls-wait" not in own,
        has_new_command="new-command" in own,
        leader=2 if "follows-2" in own else 1,
    )
    assert [str(each) for each in outcome if each] == expected


def test_only_member_has_the_best_state():
    assert (
        weigh_doubt(10, [], {}, [], lacks_member=False, is_served=True, has_new_command=False).kind == "best"
    )


@pytest.mark.parametrize(("checksum", "kind"), [(0, "confirmed"), (3, "copy")])
def test_classes_are_compared_by_their_difference_from_the_leader(checksum, kind):
    reports = {2: replace(ORIGINAL, views=(StateView(20, checksum, False, 19),))}
    views = [StateView(20, 0, True, 19)]
    assert (
        weigh_doubt(10, views, reports, [2], lacks_member=False, is_served=True, has_new_command=False).kind
        == kind
    )
