"""`judge`: decides from answers and statuses alone whether a run with restarts and edits has kept the promises.

A logged warning excuses nothing here. Wrong data is accepted only if `totora status --check` keeps failing, or in a case
that docs/design/divergence.md names under "Replays" or in its last table.
"""

from contextlib import suppress
from typing import NamedTuple

from totora import RaftError


class Look(NamedTuple):
    """What an operator sees.

    totals: the answers of the nodes that serve.
    problems: why the check fails, or "".
    reporting: the nodes that report a difference, and keep the state that was replaced.
    """

    totals: dict[int, int]
    problems: str
    reporting: set[int]


async def look(site, members):
    totals = {}
    for id in site.running:
        with suppress(RaftError):
            totals[id] = await site.at[id].total(timeout_s=30)
    statuses = [site.node(id).status() for id in site.running]
    reporting = {each.id for each in statuses if each.unacknowledged and ".kept." in str(each.replaced)}
    down = "".join(f"\nnode {id} is down" for id in members if id not in site.running)
    return Look(totals, site.problems() + down, reporting)


def judge(looks, total, originals, late=frozenset()):
    """Return how a run has ended. The ends "overwritten" and "silent" break a promise.

    looks: one at the end of the run. If a node was wrong, another after a rolling restart, which an alarm must outlast.
    total: the sum of the acknowledged effects.
    originals: the nodes that had saved all acknowledged effects when they ended.
    late: the nodes with a state in memory that have missed new commands.
    """
    end = "right"
    for totals, problems, reporting in looks:
        wrong = {id for id, each in totals.items() if each != total}
        if lost := wrong & originals:
            if not lost <= late & reporting:
                return "overwritten"
            end = "late original replaced"
        elif wrong and problems:
            end = "reported"
        elif wrong:
            if originals or len(set(totals.values())) > 1:
                return "silent"
            end = "no original left"
    return end
