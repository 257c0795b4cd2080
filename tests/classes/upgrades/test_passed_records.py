"""A field that a release lacks is neither reset nor misplaced by way of a timer, a job or an import."""

import msgspec
import pytest

from tests.classes.upgrades.shop import ADDITIONS, LINES, Shops, using
from tests.classes.upgrades.shop import OLD as SHOP
from tests.classes.upgrades.shop import run as run_shop
from tests.classes.upgrades.transactional_edits import changed
from totora import ConfigurationError, InvalidRequest, KeyReused, VersionTooNew
from totora.classes.declaring.metadata import group_of
from totora.classes.store.changes import RecordChange

pytestmark = pytest.mark.release

OLD = """
import msgspec
from totora import Context, Table, Transactional, command, query
from totora.objects import Queue

class Card(msgspec.Struct, array_like=True):
    n: int
    #note: str = ""

class Mail(msgspec.Struct):
    n: int
    #note: str = ""

cards, mails = Queue(Card, "cards"), Queue(Mail, "mails")

class Shop(Transactional):
    rows: Table[int, Card]

    @command
    def save(self, id: int, card: Card, timers: int = 0) -> None:
        if timers:
            Context(self).after(2, self.save, id, card, timers - 1)
        else:
            self.rows[id] = card

    @command
    def do(self, code: str, given: Card, mail: Mail | None = None) -> None:
        exec(code)

    @command
    def move(self) -> None:
        self.rows[3] = msgspec.structs.replace(self.rows.pop(1))

    @query
    def get(self, id: int) -> Card | None:
        return self.rows.get(id)

def objects():
    return [Shop(), Queue(Card, "cards"), Queue(Mail, "mails")]

Shop.Card, Shop.Mail = Card, Mail
"""
NEW = OLD.replace("#note", "note")
OLD_NODE, NEW_NODE = 1, 3
both_leaders = pytest.mark.parametrize("leader", [OLD_NODE, NEW_NODE], ids=["old", "new"])


def run(scenario, leader, source=OLD):
    """Rows 1 and 2 have a note. The scenario gets the cluster, and the shops of both releases."""
    cluster = Shops()

    async def main(_):
        await cluster.start(source, 1, 2, 3)
        await cluster.lead(OLD_NODE)
        await cluster.start(source.replace("#note", "note"), NEW_NODE)
        old, new = cluster.shop(OLD_NODE), cluster.shop(NEW_NODE)
        for id in 1, 2:
            await new.save(id, new.Card(1, "kept"))
        await cluster.lead(leader)
        await scenario(cluster, old, new)

    cluster.world.run(main)


@both_leaders
def test_record_of_an_old_caller_stays_partial_in_timers(leader):
    async def scenario(cluster, old, new):
        await old.save(1, old.Card(2), timers=3)
        await new.save(2, new.Card(2), timers=1)
        await cluster.world.sleep(10)
        assert [await new.get(1), await new.get(2)] == [new.Card(2, "kept"), new.Card(2)]
        for n, method in (3, "after(0"), (4, "every(2"):
            await old.do(f"Context(self).{method}, self.save, 1, given)", old.Card(n))
            await cluster.world.sleep(5)
            assert await new.get(1) == new.Card(n, "kept")

    run(scenario, leader)


@both_leaders
def test_timer_gets_all_fields_of_a_row_or_is_refused(leader):
    async def scenario(cluster, old, new):
        call = old.do("Context(self).after(1, self.save, 3, card=self.rows[1])", old.Card(0))
        if leader == OLD_NODE:
            with pytest.raises(VersionTooNew, match=r"Card\.note"):
                await call
        else:
            await call
            await cluster.world.sleep(3)
            assert await new.get(3) == new.Card(1, "kept")

    run(scenario, leader)


@both_leaders
def test_job_gets_no_default_that_a_worker_could_save(leader):
    async def scenario(cluster, old, new):
        with pytest.raises((InvalidRequest, VersionTooNew), match=r"Card\.note"):
            await old.do("cards.put.direct(given)", old.Card(2))
        for id in 1, 3:
            await old.do(f"self.rows[{id}] = given; cards.put.direct(given)", old.Card(2))
        await old.do("mails.put.direct(mail)", old.Card(2), old.Mail(1))
        jobs = [value async for _, value in cluster.objects[NEW_NODE][1].items()]
        assert jobs == [new.Card(2, "kept"), new.Card(2)]

    run(scenario, leader)


@both_leaders
def test_import_waits_until_the_members_have_the_same_fields(leader):
    async def write(cluster, id, *fields):
        change = RecordChange(0, *map(msgspec.msgpack.encode, (1, fields)), 0, None)
        await group_of(cluster.shop(id)).objects["(records)"].write(1, (("Shop", "rows"),), (change,), True)

    async def scenario(cluster, _, new):
        with pytest.raises(InvalidRequest, match="same release"):
            await write(cluster, *((NEW_NODE, 2, "edited") if leader == OLD_NODE else (OLD_NODE, 2)))
        await cluster.start(OLD, NEW_NODE)
        await cluster.lead(OLD_NODE)
        await write(cluster, OLD_NODE, 3)
        await cluster.start(NEW, NEW_NODE)
        assert msgspec.structs.astuple(await cluster.shop(NEW_NODE).get(1)) == (3, "kept")

    run(scenario, leader)


def test_other_field_does_not_take_the_position_of_a_withdrawn_one():
    async def scenario(cluster, *_):
        other = NEW.replace("note", "color", 1)
        with pytest.raises(ConfigurationError, match=r"`color`.*`note`"):
            await cluster.start(other, 2)
        declared = other.replace("class Card", "@evolved(renamed={'color': 'note'})\nclass Card")
        await cluster.start("from totora import evolved" + declared, 2)
        assert (await cluster.shop(2).get(1)).color == "kept"

    run(scenario, OLD_NODE)


def test_late_declaration_of_a_rename_runs_the_timers_of_both_names():
    renamed = NEW.replace("card:", "item:").replace("card,", "item,").replace("= card\n", "= item\n")
    declared = renamed.replace("@command\n    def save", "@command(renamed={'item': 'card'})\n    def save")

    async def scenario(cluster, *_):
        for id, source in (3, renamed), (4, declared):
            shop = cluster.shop(NEW_NODE)
            await shop.do(f"Context(self).after(25, self.save, {id}, given)", shop.Card(id))
            await cluster.start(source, 1, 2, 3)
            await cluster.lead(NEW_NODE)
        await cluster.world.sleep(30)
        assert None not in [await cluster.shop().get(id) for id in (3, 4)]

    run(scenario, NEW_NODE)


def test_old_nodes_serve_beside_a_new_set_of_a_class_that_has_grown():
    edits = {
        LINES: LINES + "    gifts: set[Line] = field(default_factory=set)\n",
        "count: int = 1": "count: int = 1; off: int = 0",
    }
    new = using("self.rows[1].gifts = {Line(1, 1), Line(1, 2)}", "len(self.rows[1].gifts) == 2", edits)

    async def scenario(cluster):
        await cluster.start(new, NEW_NODE)
        await cluster.lead(NEW_NODE)
        await cluster.shop(NEW_NODE).use()
        await cluster.lead(OLD_NODE)
        await cluster.shop(OLD_NODE).double(1)
        assert await cluster.shop(NEW_NODE).is_used()

    run_shop(scenario)


def test_withdrawn_field_of_a_job_is_removed_in_its_class():
    async def scenario(cluster, _, new):
        await cluster.objects[NEW_NODE][2].put(new.Mail(1, "x"))
        source = "from totora import Removed, evolved" + OLD.replace("#note", "note", 1)
        with pytest.raises(ConfigurationError, match=r"@evolved.*above Mail"):
            await cluster.start(source.replace("[Shop(),", "[Shop(), Removed(2, 'Mail.note'),"), 2)
        await cluster.start(
            source.replace("class Mail", "@evolved(removed={'note': 2})\nclass Mail"), 2, 3, 1
        )
        await cluster.world.sleep(10)
        assert (await cluster.objects[1][2].take(timeout_s=3)).value.n == 1

    run(scenario, NEW_NODE)


def test_import_drops_no_field_of_a_release_that_has_not_led():
    async def scenario(cluster):
        await cluster.lead(OLD_NODE)
        await cluster.start(ADDITIONS["a field"], NEW_NODE)
        change = RecordChange(0, *map(msgspec.msgpack.encode, (1, {"cents": 1, "note": "x"})), 0, None)
        records = group_of(cluster.shop(NEW_NODE)).objects["(records)"]
        with pytest.raises(InvalidRequest, match="same release"):
            await records.write(1, (("Shop", "rows"),), (change,), True)

    run_shop(scenario)


PASSES_ROW = "if id in self.rows: Context(self).after(1, self.keep, self.rows[id])"
"""A leader that lacks a field of this row refuses that, because the timer would lack it."""
KEEP = {
    "    @command\n    def use(self)": (
        "    @command\n    def keep(self, row: Row) -> None:\n        self.rows.pop(1, None)\n        self.rows[3] = row\n\n"
        "    @command\n    def use(self)"
    )
}


@pytest.mark.parametrize("method", ["after", "every"])
def test_timer_that_an_old_leader_refuses_waits_without_entries(method):
    edits = {"after(1, self.use)": f"{method}(1, self.drop, 1)", "del self.rows[id]": PASSES_ROW, **KEEP}
    old, new = changed(SHOP, edits), changed(ADDITIONS["a field"], edits)

    async def scenario(cluster):
        await cluster.start(new, NEW_NODE)
        await cluster.lead(NEW_NODE)
        await cluster.shop(NEW_NODE).use()
        await cluster.lead(OLD_NODE)
        await cluster.start(old, NEW_NODE)
        await cluster.shop().use_later()
        await cluster.world.sleep(20)
        node = cluster.hosts[OLD_NODE].running
        index = await node.read_index()
        await cluster.world.sleep(30)
        assert (await node.read_index(), node.status().timers_set_aside) == (index, 1)
        await cluster.start(new, NEW_NODE)
        await cluster.world.sleep(10)
        assert (await cluster.shop().view(), node.status().timers_set_aside) == ("({3: 100}, 11)", 0)

    run_shop(scenario, old)


def test_refused_repeating_timer_resumes_when_its_row_is_gone():
    edits = {
        "after(1, self.use)": "every(10, self.double, 1)",
        "self.rows[id].cents *= 2": f"{PASSES_ROW}\n        else: self.rows[3] = Row(7)",
        **KEEP,
    }
    old = changed(SHOP, edits)

    async def scenario(cluster):
        await cluster.start(changed(ADDITIONS["a field"], edits), 3)
        await cluster.lead(3)
        await cluster.shop(3).use()
        await cluster.start(old, 3)
        await cluster.lead(1)
        await cluster.shop().use_later()
        await cluster.world.sleep(30)
        node = cluster.hosts[1].running
        assert node.status().timers_set_aside == 1
        await cluster.shop().drop(1)
        await cluster.world.sleep(60)
        assert (await cluster.shop().view(), node.status().timers_set_aside) == ("({3: 7}, 11)", 0)

    run_shop(scenario, old)


def test_refused_timer_does_not_alternate_between_two_releases_that_lack_its_field():
    async def scenario(cluster, old, _):
        await cluster.start(OLD, NEW_NODE)
        await cluster.lead(NEW_NODE)
        term = cluster.statuses()[0].term
        code = "Context(self).after(1, self.save, 3, self.rows[1])"
        await old.do(f"Context(self).after(1, self.do, {code!r}, given)", old.Card(0))
        await cluster.world.sleep(30)
        assert any(each.timers_set_aside for each in cluster.statuses())
        assert cluster.statuses()[0].term == term

    run(
        scenario, OLD_NODE, OLD.replace("def get", "def news(self) -> int: return 1\n    @query\n    def get")
    )


def test_timer_that_no_release_can_run_fails_with_a_remedy():
    check = "\n    def __post_init__(self):\n        assert self.n >= 0 or not getattr(self, 'note', '')\n\nclass Mail"

    async def scenario(cluster, old, new):
        await old.do("Context(self).after(1, self.save, 1, given)", old.Card(-1))
        await cluster.world.sleep(3)
        assert "call its command yourself" in cluster.statuses()[0].failed_timers
        assert await new.get(1) == new.Card(1, "kept")

    run(scenario, NEW_NODE, OLD.replace("\nclass Mail", check))


NAMESAKE = """
Other = msgspec.defstruct("Card", [("note", str, "")])

class Shop(Transactional):
    others: Table[int, Other]

    @command
    def both(self, card: Card, other: Other, is_later: bool = False) -> None:
        if is_later:
            Context(self).after(0, self.both, card, other)
        else:
            self.rows[1], self.others[1] = card, other

    @query
    def other(self) -> str:
        return self.others[1].note
"""


@both_leaders
def test_field_is_not_lacked_in_another_class_of_the_same_name(leader):
    async def scenario(cluster, old, new):
        for note, is_later in ("a", False), ("b", False), ("c", True), ("", False):
            await old.both(old.Card(2), old.Other(note), is_later)
            await cluster.world.sleep(1)
            assert (await new.other(), await new.get(1)) == (note, new.Card(2, "kept"))

    run(scenario, leader, OLD.replace("class Shop(Transactional):", NAMESAKE) + "Shop.Other = Other")


@both_leaders
def test_delayed_job_gets_all_fields_of_its_row(leader):
    async def scenario(cluster, old, new):
        await old.do("cards.put.direct(self.rows[1], delay_s=1)", old.Card(0))
        assert (await cluster.objects[NEW_NODE][1].take(timeout_s=5)).value == new.Card(1, "kept")

    run(scenario, leader)


@pytest.mark.parametrize("order", [(OLD_NODE, NEW_NODE), (NEW_NODE, OLD_NODE)])
def test_put_with_a_key_is_repeated_by_the_other_release(order):
    async def scenario(cluster, _, new):
        for position, name in (1, "Card"), (2, "Mail"):
            puts = {id: cluster.objects[id][position].put.using(key=name) for id in order}
            assert [await puts[id](getattr(cluster.shop(id), name)(1)) for id in order] == [1, 1]
            for other in (2,), (1, "note"):
                with pytest.raises(KeyReused):
                    await puts[NEW_NODE](getattr(new, name)(*other))

    run(scenario, NEW_NODE)


@pytest.mark.parametrize("rejecting", [(1, 2, 3), (3,)])
def test_timer_that_a_validator_rejects_is_offered_once(rejecting):
    checked = OLD.replace('#note: str = ""', "def __post_init__(self): assert self.n not in BAD", 1)
    checked += f"BAD = set(); Shop.reject = staticmethod(BAD.add)  # A module of its own for {rejecting}."
    cluster = Shops()

    async def main(world):
        await cluster.start(checked, 1, 2, 3)
        await cluster.lead(1)
        await cluster.start(
            checked.replace("def get", "def news(self) -> int: return 1\n    @query\n    def get"), 3
        )
        await cluster.lead(3)
        await cluster.shop(3).save(1, cluster.shop(3).Card(7), timers=1)
        for id in rejecting:
            cluster.shop(id).reject(7)
        term = cluster.statuses()[0].term
        await world.sleep(60)
        assert cluster.statuses()[0].term <= term + 3
        assert (await cluster.shop().get(1) is None) == (1 in rejecting)

    cluster.world.run(main)
