"""A version does not rise while the members declare it differently (docs/design/rules.md#before-a-version-rises)."""

import pytest

from tests.classes.upgrades.deployment import WINDOW_S
from tests.classes.upgrades.ledger import RELEASES, WAYS, Site
from totora import ConfigurationError
from totora.raft.client.diagnosis import describe_release
from totora.schema.declarations import VERSIONS_MAX, Declarations, Fact

pytestmark = pytest.mark.release


def replacing(*texts):
    def edit(source):
        for old, new in zip(texts[::2], texts[1::2], strict=True):
            assert old in source
            source = source.replace(old, new)
        return source

    return edit


def with_method(text):
    return replacing("    @query\n", f"    {text}\n\n    @query\n")


def field(declaration):
    marked = "@evolved(added={'note': 2})\n@dataclass"
    return replacing("@dataclass", marked, '    fax: str = ""\n', f'    fax: str = ""\n    {declaration}\n')


def migration(value):
    return with_method(f"@migration(2)\n    def fill(self) -> None: self.spare = {value}")


KEEP = replacing()
THIRD = with_method("@command(since=3)\n    def later(self) -> None: ...")

MARKED = {
    "removed field": (RELEASES["removed field"], KEEP),
    "removed attribute": (RELEASES["removed attribute"], KEEP),
    "added field": (field("note: str = ''"), KEEP),
    "migration": (migration(1), KEEP),
    "code of a migration": (migration(1), migration(2)),
}
MISTAKES = MARKED | {
    "renamed field": (
        replacing("fax:", "phone:", "@dataclass", "@evolved(renamed={'phone': 'fax'})\n@dataclass"),
        KEEP,
    ),
    "renamed attribute": (
        replacing("spare:", "rest:", "):\n    accounts", ", renamed={'rest': 'spare'}):\n    accounts"),
        KEEP,
    ),
}
"""The edit of the wrong release, and that of its correction."""


def releases(site, mistake):
    second = RELEASES["command"](site.first)
    return (edit(second) for edit in MISTAKES[mistake])


@pytest.mark.parametrize("hold", [True, False])
@pytest.mark.parametrize("leader", [1, 3])
@pytest.mark.parametrize("mistake", list(MISTAKES))
@pytest.mark.parametrize("way", list(WAYS))
def test_version_waits_until_all_members_have_the_correction(way, mistake, leader, hold):
    site = Site(way)
    wrong, corrected = releases(site, mistake)

    async def scenario():
        await site.roll(corrected, 3, hold=hold)
        await site.roll(wrong, 1, 2, hold=hold)
        await site.hosts[leader].running.transfer(leader)
        await site.pay(1)
        with pytest.raises(ConfigurationError, match="start the same release on all members"):
            await site.finalize()
        await site.world.sleep(WINDOW_S)
        assert site.in_force() == {1}
        assert "on node 3 than on node 1: it cannot come into force" in site.problems()
        (release,) = describe_release({each.id: each for each in site.statuses()})
        assert "are upgraded" not in release

        await site.roll(corrected, 1, 2, hold=hold)
        if hold:
            await site.finalize()
        await site.world.sleep(WINDOW_S)
        # Two deploys and a transfer may change the leader more often than the status considers usual.
        problems = [each for each in site.problems().splitlines() if "changes of the leader" not in each]
        assert (site.in_force(), problems) == ({2}, [])

    site.run(scenario)


@pytest.mark.parametrize("mistake", [None, *MARKED])
def test_member_with_a_later_version_is_compared_in_the_shared_one(mistake):
    site = Site("leader")
    wrong, corrected = releases(site, mistake or "added field")

    async def scenario():
        await site.roll(THIRD(corrected if mistake else wrong), 3, hold=False)
        await site.roll(wrong, 1, 2, hold=False)
        await site.world.sleep(WINDOW_S)
        assert site.in_force() == {1 if mistake else 2}
        assert ("version 2 has other" in site.problems()) == bool(mistake)

    site.run(scenario)


@pytest.mark.parametrize("way", list(WAYS))
def test_force_accepts_other_source_code(way):
    site = Site(way)
    second = migration(1)(site.first)

    async def scenario():
        await site.roll(second.replace("+= cents", "+= cents + 0"), 3)
        await site.roll(second, 1, 2)
        async with site.client() as client:
            await client.finalize(force=True, timeout_s=30)
        await site.world.sleep(2)
        assert (site.in_force(), site.problems()) == ({2}, "")

    site.run(scenario)


def test_version_without_a_digest_of_its_own_counts_as_different():
    later = [Fact(3 + each, ()) for each in range(VERSIONS_MAX)]
    one, other = (Declarations.of([Fact(2, (name,)), *later]) for name in ("fax", "phone"))
    assert one.first_difference(other, 2, 20, same_version=False) == 2
    assert one.first_difference(other, 3, 20, same_version=False) == 0
