"""A removed queue or field of a job does not return as an addition, neither at a restart nor on a new host."""

import pytest

from tests.classes.upgrades.shop import OLD, join, run
from tests.classes.upgrades.transactional_edits import changed
from totora import ConfigurationError

pytestmark = pytest.mark.release

HEAD = "from typing import NamedTuple\nfrom totora import Baseline, Removed"
FIRST = HEAD + changed(OLD, {"class Mail:\n    id: int\n": "class Mail:\n    id: int\n    copy: int = 0\n"})
MAILS = 'Queue(Mail, "mails"), '
POSITIONAL = changed(FIRST, {"@dataclass\nclass Mail:": "class Mail(NamedTuple):"})
COPY = "    copy: int = 0\n"
NO_MAILS = changed(FIRST, {MAILS: f"Removed(2, {MAILS}), "})
NO_LEASES = changed(FIRST, {f"{MAILS}Locks()": f"Removed(2, {MAILS}Locks())"})


def with_version(version, source=FIRST):
    return changed(source, {"@command\n    def use(": f"@command(changed={version})\n    def use("})


def without(line, head, source=FIRST):
    return changed(source, {line: "", head: f"@evolved(removed={ {line.split(':')[0].strip(): 2} })\n{head}"})


CASES = {
    "mails was removed": (FIRST, NO_MAILS, with_version(2)),
    "add Baseline": (FIRST, NO_MAILS, changed(FIRST, {MAILS: f"Since(3, {MAILS}), "})),
    "write Since": (FIRST, NO_MAILS, changed(with_version(3), {MAILS: f"Baseline(2), {MAILS}"})),
    "the last queue": (FIRST, NO_LEASES, changed(NO_LEASES, {"[Shop(),": "[Shop(), Queue(int, 'new'),"})),
    "`copy` replaces": (FIRST, without(COPY, "@dataclass\nclass Mail"), with_version(3)),
    "`tries` replaces": (
        POSITIONAL,
        without(COPY, "class Mail", POSITIONAL),
        with_version(2, changed(POSITIONAL, {"copy:": "tries:"})),
    ),
}


@pytest.mark.parametrize("why", CASES)
def test_removed_name_is_no_addition(why):
    first, removing, later = CASES[why]

    async def scenario(cluster):
        world = cluster.world
        await cluster.start(removing, 1, 2, 3)
        await world.sleep(10)
        host = await join(cluster, later)
        await world.sleep(3)
        if why == "add Baseline":  # Its mark would make it skip the entries of the former queue.
            assert not host.up
            assert "add its Baseline()" in str(world.log)
        else:
            assert why in host.running.status().unusable
        with pytest.raises(ConfigurationError, match=why):
            await cluster.start(later, 3)
        await cluster.start(removing, 3)

    run(scenario, first)
