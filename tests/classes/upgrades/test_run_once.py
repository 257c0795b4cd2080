"""Releases of a program whose commands only the leader executes."""

import pytest

from tests.classes.upgrades.edits import objects_of
from tests.classes.upgrades.folders import saved
from tests.classes.upgrades.guide import rows
from tests.classes.upgrades.shop import ADDITIONS, ATTRIBUTE, LINES, NOTE, OLD, run
from tests.classes.upgrades.transactional_edits import changed
from totora import ConfigurationError, Service, VersionTooNew, check_upgrade

pytestmark = pytest.mark.release

EDITED = changed(
    OLD,
    {"cents=100": "cents=7", "id: int) -> int": "id: int) -> str", "return self.total": "return 'sold'"},
    {ATTRIBUTE: "    total: int = 500\n"},
)
NO_CHECKPOINTS = {
    "(Transactional)": "(Transactional, removed={'tiers': 2})",
    "    tiers: dict[Tier, int]\n": "",
}
"""There are none until the removal is in force."""
RING = {"    @query\n": "    @command(since=2)\n    def ring(self) -> None: ...\n\n    @query\n"}
PLAIN = changed(
    OLD,
    {
        "def objects": "class Log(Replicated):\n    @command\n    def add(self) -> None: ...\n\ndef objects",
        "Locks()]": "Locks(), Since(2, Log())]",
    },
)


@pytest.mark.parametrize("edit", [{}, NO_CHECKPOINTS], ids=["checkpoints", "no checkpoints"])
@pytest.mark.parametrize("wait_s", [0, 10], ids="after {} s".format)
def test_previous_release_returns_after_a_crash_of_all_nodes(wait_s, edit):
    new = changed(EDITED, edit)

    async def scenario(cluster):
        await cluster.start(new, 3, hold=True)
        await cluster.lead(3)
        assert await cluster.shop(3).sell.using(key="a")(2) == "sold"
        await cluster.start(new, 1, 2, hold=True)
        await cluster.world.elected()
        await cluster.shop().sell(3)
        await cluster.world.sleep(wait_s)
        await cluster.kill()
        await cluster.start(OLD, 1, 2, 3)
        await cluster.world.elected()
        assert await cluster.shop().sell(4) == 14
        assert await cluster.agreed() == "({1: 100, 2: 7, 3: 7, 4: 100}, 14)"

    run(scenario)


def test_attribute_keeps_its_value_if_a_replay_begins_with_another_one():
    unused = changed(OLD, {"        self.total += 1\n": ""})

    async def scenario(cluster):
        await cluster.kill()
        await cluster.start(changed(unused, {ATTRIBUTE: "    total: int = 500\n"}), 1, 2, 3)
        assert await cluster.agreed() == "({1: 100}, 10)"

    run(scenario, unused)


def crashed(folder):
    """The directory of a node whose last command is in no checkpoint."""

    async def scenario(cluster):
        await cluster.shop().sell(2)
        await cluster.kill()
        saved(cluster.hosts[1].disk, folder)

    run(scenario)
    return folder


def test_check_passes_an_edited_command_without_a_checksum(tmp_path):
    objects = objects_of(EDITED)
    assert check_upgrade(crashed(tmp_path), objects).unchecked is None
    assert (objects[0].rows[2].cents, objects[0].total) == (100, 12)


def test_check_refuses_a_plain_class_unless_the_service_chooses_all_nodes(tmp_path):
    with pytest.raises(ConfigurationError, match="Log is a plain class"):
        check_upgrade(crashed(tmp_path), objects_of(PLAIN))
    check_upgrade(tmp_path, Service(*objects_of(PLAIN), execute_on="all"))


def test_no_leader_ignores_an_argument():
    def release(decorator):
        return changed(
            OLD, {"@command\n    def use(self)": f"{decorator}\n    def use(self, note: str = '')"}
        )

    async def scenario(cluster):
        await cluster.start(release("@command(added={'note': 2})"), 3)
        await cluster.lead(1)
        await cluster.shop(3).use()
        with pytest.raises(VersionTooNew):
            await cluster.shop(3).use("x")
        await cluster.start(OLD, 3)
        await cluster.start(release("@command"), 3)
        await cluster.shop(3).use("x")
        assert cluster.hosts[3].role == "leader"

    run(scenario)


def test_no_leader_lacks_the_command_of_a_timer():
    async def scenario(cluster):
        await cluster.start(changed(OLD, RING, {"1, self.use": "1, self.ring"}), 3)
        await cluster.lead(3)
        with pytest.raises(VersionTooNew):
            await cluster.shop(3).use_later()

    run(scenario)


def test_commands_run_once_when_the_last_plain_class_is_removed():
    first = changed(PLAIN, {"Since(2, Log())": "Log()"})
    removing = changed(first, {", Log()": ", Removed(2, Log())", "Since,": "Baseline, Removed,"})
    last = changed(removing, {"Removed(2, Log())": "Baseline(2)", "cents=100": "cents=7"})

    async def scenario(cluster):
        await cluster.start(removing, 1, 2, 3)
        await cluster.agreed()
        await cluster.start(last, 3)
        for leader in 1, 3:
            await cluster.lead(leader)
            await cluster.shop().sell(leader + 1)
        assert await cluster.agreed() == "({1: 100, 2: 100, 4: 7}, 13)"

    run(scenario, first)


def test_reference_lists_all_additions():
    assert [name for name, _ in rows("addition")] == list(ADDITIONS)


@pytest.mark.parametrize("name", list(ADDITIONS))
def test_addition_is_stored_only_when_no_member_can_lose_it(name):
    new, waits_for_version = ADDITIONS[name], dict(rows("addition"))[name] == "its version is in force"

    async def at_once(cluster):
        await cluster.start(new, 3)
        await cluster.lead(3)
        await cluster.shop(3).use()
        await cluster.start(OLD, 3)
        await cluster.agreed()
        await cluster.start(new, 1)
        assert await cluster.shop(1).is_used()

    async def refused(cluster):
        with pytest.raises(VersionTooNew):
            await cluster.shop(3).use.using(key="k")()

    async def scenario(cluster):
        await cluster.start(new, 3, hold=waits_for_version)
        await cluster.lead(3)
        await refused(cluster)
        await cluster.shop(3).sell(2)
        await cluster.shop(3).double(1)
        assert await cluster.agreed() == "({1: 200, 2: 100}, 12)"
        await cluster.hosts[3].running.snapshot()
        await cluster.start(OLD, 3)
        assert await cluster.agreed() == "({1: 200, 2: 100}, 12)"
        await cluster.start(new, 3, 2, hold=waits_for_version)
        await cluster.hosts[1].stop()
        await cluster.lead(3)
        await refused(cluster)
        await cluster.start(new, 1, hold=waits_for_version)
        await cluster.lead(3)
        if waits_for_version:
            await refused(cluster)
            await cluster.start(new, 1, 2, 3)
            await cluster.lead(3)
        await cluster.shop(3).use.using(key="k")()
        await cluster.shop(3).double(2)
        await cluster.agreed()
        assert [await cluster.shop(id).is_used() for id in (1, 2, 3)] == [True] * 3

    run(at_once if dict(rows("addition"))[name] == "the leader has it" else scenario)


@pytest.mark.parametrize("is_mixed", [False, True], ids=["after the deploy", "during the deploy"])
@pytest.mark.parametrize("start", ["version", "migration", "way"])
def test_first_command_stores_no_addition_that_a_member_lacks(start, is_mixed):
    migration = {
        "    @query\n    def view": "    @migration(2)\n    def fill(self) -> None: ...\n\n    @query\n    def view",
        "evolved,": "evolved, migration,",
    }
    edit = {"version": RING, "migration": migration, "way": {}}[start]
    second, third = changed(OLD, edit), changed(ADDITIONS["an enum member"], edit)

    async def scenario(cluster):
        await cluster.switch(None, third if is_mixed else second, 3)
        await cluster.lead(3 if start != "way" else 1)
        await cluster.start(second, 1, 2)
        await cluster.world.sleep(10)
        await cluster.start(third, 3)
        await cluster.lead(3)
        with pytest.raises(VersionTooNew, match=r"tier cannot be stored|rows is new"):
            await cluster.shop(3).use()
        if not (is_mixed and start == "way"):  # No type is agreed then.
            await cluster.shop(3).sell(2)
        await cluster.start(third, 1, 2)
        await cluster.lead(3)
        await cluster.shop(3).use()
        await cluster.agreed()
        assert await cluster.shop(1).is_used()

    run(scenario, execute_on="all" if start == "way" else None)


@pytest.mark.parametrize("hold", [False, True], ids=["no hold", "hold"])
def test_migration_waits_until_all_members_have_the_same_types(hold):
    migration = (
        "    @migration(2)\n    def fill(self) -> None:\n        self.rows[1].note = 'x'\n\n    @query\n"
    )
    edit = {"    @query\n    def view": migration + "    def view", "evolved,": "evolved, migration,"}
    second = changed(ADDITIONS["a field with `added=`"], edit)

    async def scenario(cluster):
        await cluster.start(changed(second, {ATTRIBUTE: ATTRIBUTE + "    limit: int = 5\n"}), 3, hold=hold)
        await cluster.start(second, 2, 1, hold=hold)
        await cluster.lead(1)
        await cluster.shop().sell(2)
        await cluster.agreed()
        if hold:
            with pytest.raises(ConfigurationError, match="different stored types"):
                await cluster.finalize(force=True)
        upgrade = cluster.hosts[1].running.status().upgrade
        assert (upgrade.version_in_force, upgrade.failed_migration) == (1, None)
        assert upgrade.obstacle is None if hold else "different stored types" in upgrade.obstacle
        await cluster.start(second, 3, hold=hold)
        await cluster.agreed()
        if hold:
            await cluster.finalize()
        assert await cluster.shop().is_used()

    run(scenario)


def test_version_gets_its_types_without_a_command():
    second = changed(ADDITIONS["a field with `added=`"], RING)

    async def scenario(cluster):
        await cluster.start(second, 1, 2, 3)
        await cluster.world.sleep(10)
        await cluster.start(changed(second, {ATTRIBUTE: ATTRIBUTE + "    limit: int = 5\n"}), 3)
        await cluster.lead(3)
        await cluster.shop(3).use()
        await cluster.agreed()
        assert await cluster.shop(1).is_used()

    run(scenario)


def test_timer_waits_until_it_can_store_an_addition():
    new = ADDITIONS["an enum member"]

    async def scenario(cluster):
        await cluster.start(new, 3)
        await cluster.lead(3)
        await cluster.shop(3).use_later()
        await cluster.agreed()
        assert not await cluster.shop(3).is_used()
        await cluster.start(new, 1, 2)
        await cluster.agreed()
        assert await cluster.shop(3).is_used()

    run(scenario)


def with_note(default, mark=""):
    edits = {
        'note: str = ""': f"note: str = {default!r}",
        "@dataclass\nclass Row": mark + "@dataclass\nclass Row",
        '"USE"': "self.rows[2] = Row(1)",
    }
    return changed(OLD, NOTE, edits, {'"USED"': "self.rows[2].note == 'a'"})


def test_correction_changes_the_default_of_a_field_that_is_not_in_force():
    async def scenario(cluster):
        for default in "ba":
            await cluster.start(with_note(default, "@evolved(added={'note': 2})\n"), 1, 2, 3, hold=True)
            await cluster.lead(1)
            await (cluster.shop().use() if default == "b" else cluster.shop().sell(3))
        await cluster.agreed()
        assert [await cluster.shop(id).is_used() for id in (1, 2, 3)] == [True] * 3

    run(scenario)


def test_record_that_refuses_unknown_fields_is_written_without_a_new_one():
    closed = {"@dataclass\nclass Sold:": "class Sold(msgspec.Struct, forbid_unknown_fields=True):"}

    async def scenario(cluster):
        await cluster.start(changed(ADDITIONS["a field of an event"], closed), 3)
        await cluster.lead(3)
        await cluster.shop(3).sell(2)
        listener = cluster.shop(1).sold.listen(0)
        assert [(await anext(listener)).value.id for _ in range(2)] == [1, 2]

    run(scenario, changed(OLD, closed))


REMOVALS = {
    "of a row": ("a field", "@dataclass\nclass Row", "note", {}),
    "in a dictionary": ("a field", "@dataclass\nclass Row", "note", {"rows: Table": "rows: dict"}),
    "in a list": ("a field of a frozen record in a list", "@dataclass(frozen=True)", "off", {}),
}


@pytest.mark.parametrize("name", REMOVALS)
def test_removed_field_keeps_its_value_until_its_version_is_in_force(name):
    addition, head, field, edit = REMOVALS[name]
    new = changed(OLD, edit, {head: f"@evolved(removed={ {field: 2} })\n{head}"})

    async def scenario(cluster):
        await cluster.start(new, 3, hold=True)
        await cluster.lead(3)
        await cluster.shop(3).double(1)  # The field has its default.
        await cluster.lead(1)
        await cluster.shop().use()
        await cluster.lead(3)
        await cluster.shop(3).double(1)
        assert await cluster.agreed() == "({1: 400}, 11)"
        assert await cluster.shop(1).is_used()
        await cluster.start(new, 1, 2, 3)
        await cluster.lead(3)
        await cluster.shop(3).double(1)
        assert await cluster.agreed() == "({1: 800}, 11)"

    run(scenario, changed(ADDITIONS[addition], edit))


def test_omitted_default_keeps_its_meaning_when_it_changes():
    old = changed(
        OLD,
        {
            "@dataclass\nclass Row:": "class Row(msgspec.Struct, omit_defaults=True):",
            LINES: "    lines: list[Line] = []\n",
        },
        {"    cents: int\n": "    cents: int = 100\n"},
    )

    async def scenario(cluster):
        await cluster.start(changed(old, {"int = 100": "int = 5"}), 3)
        await cluster.lead(1)
        await cluster.shop().sell(2)
        assert await cluster.agreed() == "({1: 100, 2: 100}, 12)"

    run(scenario, old)


def test_dictionary_becomes_a_table_under_either_leader():
    async def scenario(cluster):
        await cluster.start(OLD, 3)
        for leader in 3, 1, 3:
            await cluster.lead(leader)
            await cluster.shop().sell(2)
            await cluster.shop().double(1)
            await cluster.shop().drop(2)
        assert await cluster.agreed() == "({1: 800}, 14)"

    run(scenario, changed(OLD, {"rows: Table": "rows: dict"}))


@pytest.mark.parametrize("first", ["all", None])
def test_cluster_changes_between_the_two_ways(first):
    async def scenario(cluster):
        for way in (None, "all") if first else ("all", None):
            for id in 1, 2, 3:
                await cluster.switch(way, OLD, id)
                await cluster.lead(id)
                await cluster.shop().double(1)
        await cluster.kill()
        await cluster.start(OLD, 1, 2, 3)
        assert await cluster.agreed() == "({1: 6400}, 11)"

    run(scenario, execute_on=first)


@pytest.mark.parametrize("is_killed", [False, True])
def test_plain_class_is_refused_unless_the_program_chooses_all_nodes(is_killed):
    async def scenario(cluster):
        if is_killed:
            await cluster.kill()
        with pytest.raises(ConfigurationError, match=r"Log is a plain class.*execute_on='all'"):
            await cluster.start(PLAIN, 3)
        await cluster.switch("all", PLAIN, 3, 2, 1)
        await cluster.world.elected()
        await cluster.shop().double(1)
        assert await cluster.agreed() == "({1: 200}, 11)"

    run(scenario)
