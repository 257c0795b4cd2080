"""No check at a start can know what these releases do to stored values. The values remain nevertheless."""

import pytest

from tests.classes.upgrades.shop import ATTRIBUTE, LINES, OLD, run
from tests.classes.upgrades.transactional_edits import changed
from tests.machinery import probe
from totora import InvalidRequest

pytestmark = pytest.mark.release

MAIL = "class Mail:\n    id: int\n"


def test_command_does_not_store_what_decoding_has_changed(monkeypatch):
    hook = "    def __post_init__(self): self.cents = min(self.cents, int(os.environ['MOST']))\n"
    source = changed(OLD, {LINES: LINES + hook, "import enum": "import enum, os", '"USE"': "self.rows[1]"})
    monkeypatch.setenv("MOST", "999")

    async def scenario(cluster):
        monkeypatch.setenv("MOST", "9")
        with pytest.raises(InvalidRequest, match=r"__post_init__ changes Shop.rows\[1\]"):
            await cluster.shop().use()
        monkeypatch.setenv("MOST", "999")
        await cluster.shop().double(1)
        assert await cluster.shop().view() == "({1: 200}, 11)"

    run(scenario, source)


@pytest.mark.parametrize("hook", ["assert self.id < 9", "self.id = min(self.id, 9)"])
def test_timer_waits_while_decoding_rejects_or_changes_it(hook):
    add = "    @command\n    def add(self, mail: Mail) -> None: self.total += mail.id\n"
    old = changed(OLD, {ATTRIBUTE: ATTRIBUTE + add, '"USE"': "Context(self).after(10, self.add, Mail(70))"})

    async def scenario(cluster):
        await cluster.start(changed(old, {MAIL: f"{MAIL}    def __post_init__(self): {hook}\n"}), 3)
        await cluster.shop().use()
        await cluster.lead(3)
        await cluster.world.sleep(10)
        assert "one of the pending timers of Shop.add" in str(cluster.world.log)
        await cluster.start(old, 3)
        assert await cluster.agreed() == "({1: 100}, 81)"

    run(scenario, old)


@pytest.mark.parametrize("leader", [1, 3])
def test_field_that_a_canary_has_put_into_a_dict_outlasts_all_restarts(leader):
    item = "@dataclass\nclass Item:\n    count: int\n"
    old = changed(
        OLD,
        {
            "import Locks": "import Dict, Locks",
            "def objects": f"{item}Shop.new = staticmethod(lambda *values: Item(*values))\ndef objects",
            "Locks()]": "Locks(), Dict(Item, 'items')]",
        },
    )

    async def scenario(cluster):
        async def put(id, key, *values):
            await cluster.objects[id][-1].put(key, cluster.shop(id).new(*values))

        await cluster.start(changed(old, {item: item + "    paid: int = 0\n"}), 3)
        await cluster.lead(leader)
        await put(3, "paid", 1, 70)
        await put(3, "open", 1)
        await cluster.start(old, 3, 2, 1)
        await cluster.lead(1)
        await put(1, "open", 2)
        with pytest.raises(InvalidRequest, match="could reset"):
            await put(1, "paid", 2)

    run(scenario, old)


@pytest.mark.parametrize("migration", ["", "    @migration(2)\n    def fill(self): assert self.limit\n"])
def test_new_attributes_begin_with_the_values_of_init(migration):
    added = "    limit: int = 0\n    notes: Table[int, str]\n"
    init = "    def __init__(self): super().__init__(); self.limit = self.total = 7; self.notes[1] = 'x'\n"
    used = {'"USED"': "self.limit == 7 and 1 in self.notes", "evolved,": "migration,"}

    async def scenario(cluster):
        await cluster.start(changed(OLD, {ATTRIBUTE: ATTRIBUTE + added + init + migration}, used), 1, 2, 3)
        assert await cluster.agreed() == "({1: 100}, 11)"
        assert ("Shop", "limit") in probe.objects(cluster.hosts[1].running).database.agreed
        assert await cluster.shop().is_used()

    run(scenario)
