"""The catalog also protects the values that only some releases know."""

import pytest

from tests.classes.upgrades.edits import objects_of
from tests.classes.upgrades.shop import OLD, run, with_items
from tests.classes.upgrades.transactional_edits import changed
from totora import Client, ConfigurationError, InvalidRequest

pytestmark = pytest.mark.release


def put(cluster, kind, *values, **options):
    items, item = cluster.objects[3][-1], cluster.shop(3).new(*values)
    return items.add(item) if kind == "Set" else items.put(*["key"] * (kind == "Dict"), item, **options)


@pytest.mark.parametrize(("kind", "options"), [("Dict", {}), ("Queue", {}), ("Queue", {"delay_s": 9})])
def test_other_host_cannot_change_a_field_that_a_canary_has_put(kind, options):
    async def scenario(cluster):
        await cluster.lead(1)
        await cluster.start(with_items(kind, "count: int; paid: int = 0"), 3)
        await put(cluster, kind, 1, 70, **options)
        await cluster.shop(2).view()
        for other in "paid: str = ''", "paid: int = 8", "cents: int = 0":
            with pytest.raises(ConfigurationError, match="paid"):
                await cluster.start(with_items(kind, f"count: int; {other}"), 2)
        await cluster.start(with_items(kind, "count: int"), 2, 3)

    run(scenario, with_items(kind, "count: int"))


@pytest.mark.parametrize(
    ("kind", "leader", "fields", "value"),
    [
        ("Dict", 1, "count: int | float", 1.0),
        ("Dict", 3, "count: int | None; paid: int = 0", None),
        ("Set", 3, "count: int | None", None),
    ],
)
def test_wider_value_waits_for_all_members(kind, leader, fields, value):
    async def scenario(cluster):
        await cluster.start(with_items(kind, fields), 3)
        await cluster.lead(leader)
        await put(cluster, kind, 1)
        with pytest.raises(InvalidRequest, match=r"items\.count cannot be stored"):
            await put(cluster, kind, value)
        await cluster.start(with_items(kind, fields), 1, 2)
        await cluster.lead(1)
        await put(cluster, kind, value)

    run(scenario, with_items(kind, "count: int"))


def with_field(kind, field, *, is_marked=False):
    source = with_items(kind, f"count: int; {field}")
    head = "@dataclass(frozen=True)\nclass Item"
    mark = f"@evolved(added={ {field.partition(':')[0]: 2} })\n"
    return source.replace(head, mark * is_marked + head)


FIELDS = "paid: int = 0", "paid: int = 8", "paid: str = ''", "cents: int = 0"
TRIALS = {
    f"{'marked ' * is_marked}fields in a {kind}": [
        with_items(kind, "count: int"),
        *(with_field(kind, each, is_marked=is_marked) for each in FIELDS),
    ]
    for kind, is_marked in [("Dict", True), ("Set", True), ("Queue", True), ("Dict", False), ("Queue", False)]
} | {
    "wider values": [with_items("Dict", f"count: {each}") for each in ("int", "int | None", "int | str")],
    "new objects": [
        OLD,
        with_items("Queue", "count: int"),
        with_items("Queue", "count: str"),
        *(
            with_items(f"Since(2, {kind}", "count: int").replace("'items')", "'items'))")
            for kind in ("Dict", "Set")
        ),
    ],
}
"""The release of the cluster, and those that one follower tries."""


@pytest.mark.parametrize("trial", TRIALS)
def test_release_that_the_log_never_had_does_not_restrict_the_next(trial):
    first, *tried = TRIALS[trial]

    async def scenario(cluster):
        await cluster.lead(1)
        for source in tried:
            await cluster.start(source, 3, hold=True)
            assert await cluster.shop(3).view() == "({1: 100}, 11)"
            assert not cluster.hosts[3].running.status().unusable

    run(scenario, first)


@pytest.mark.parametrize("is_withdrawn", [False, True])
def test_types_from_before_the_catalog_still_count(is_withdrawn):
    first, second = with_items("Dict", "count: int"), with_field("Dict", "paid: int = 0")
    kept = first if is_withdrawn else second

    async def scenario(cluster):
        await cluster.start(second, 1, 2, 3)
        await cluster.switch("leader", kept, 1, 2, 3)
        await cluster.lead(1)
        for kind in "int | None", "int | str":
            await cluster.start(second.replace("Item: count: int", f"Item: count: {kind}"), 3)
            with pytest.raises(ConfigurationError, match="`paid` had the default 0"):
                await cluster.start(with_field("Dict", "paid: int = 8"), 3)

    run(scenario, first, "all")


def test_omitted_default_is_kept_when_a_later_release_changes_it():
    def release(default, omits):
        struct = f"class Item(msgspec.Struct, omit_defaults={omits})"
        source = with_field("Dict", f"paid: int = {default}")
        return source.replace("@dataclass(frozen=True)\nclass Item", struct)

    async def scenario(cluster):
        await cluster.start(release(0, True), 3)
        await cluster.lead(3)
        await put(cluster, "Dict", 1)
        assert await cluster.objects[3][-1].swap("key", *map(cluster.shop(3).new, (1, 2)))
        await cluster.start(release(8, False), 3)
        assert (await cluster.objects[3][-1].get("key")).paid == 0

    run(scenario, release(0, False))


@pytest.mark.parametrize("kind", ["Dict", "Set", "Queue"])
def test_worker_of_a_corrected_release_keeps_its_default(kind):
    withdrawn, corrected = (with_field(kind, each, is_marked=True) for each in FIELDS[:2])

    async def scenario(cluster):
        await cluster.lead(1)
        shop, *_, items = objects = objects_of(withdrawn)
        ports, own = cluster.world.client_ports(cluster.world.fork()), cluster.objects[1][-1]
        async with Client(cluster.world.addresses, objects=objects, ports=lambda: ports):
            if kind == "Dict":
                await items.put("key", shop.new(1))
                assert (await own.get("key")).paid == 0
            elif kind == "Queue":
                for delay_s in 0, 1:
                    await items.put(shop.new(1), delay_s=delay_s)
                    assert (await own.take()).value.paid == 0
            else:
                with pytest.raises(InvalidRequest, match="cannot be stored"):
                    await items.add(shop.new(1))

    run(scenario, corrected)


@pytest.mark.parametrize("kind", ["Dict", "Set"])
def test_another_default_of_a_written_field_changes_no_bytes(kind):
    marked = with_field(kind, FIELDS[0], is_marked=True)
    first, second = (marked.replace("Item: count: int", f"Item: count: int = {each}") for each in (1, 2))

    async def scenario(cluster):
        await cluster.start(second, 3)
        await cluster.lead(1)
        await put(cluster, kind, 5)
        shop, *_, items = cluster.objects[1]
        if kind == "Dict":
            assert await items.swap("key", shop.new(5), shop.new(6))
        else:
            assert not await items.add(shop.new(5))

    run(scenario, first)


@pytest.mark.parametrize("corrected", FIELDS[2:])
def test_job_has_no_field_that_the_log_lacks(corrected):
    first, held, last = (
        with_items("Queue", f"count: int; {each}").replace(
            "@dataclass(frozen=True)\nclass Item", "class Item(msgspec.Struct, array_like=True)"
        )
        for each in ("", "paid: int = 5", corrected)
    )

    async def scenario(cluster):
        await cluster.lead(1)
        await cluster.start(changed(held, {"@command\n    def drop": "@command(changed=2)\n    def drop"}), 3)
        for leader in 1, 3:
            await cluster.lead(leader)
            await put(cluster, "Queue", leader)
            with pytest.raises(InvalidRequest, match=r"items\.paid cannot be stored"):
                await put(cluster, "Queue", 1, 70)
        await cluster.start(last, 3)
        for count in 1, 3:
            assert (await cluster.objects[3][-1].take(timeout_s=9)).value == cluster.shop(3).new(count)

    run(scenario, first)


def test_messages_and_results_keep_a_default_that_their_struct_omits():
    edits = {
        "@dataclass\nclass Mail:\n    id: int": "class Mail(msgspec.Struct, omit_defaults=False):\n    id: int = 1",
        "Events(Sold)": "Events(Mail)",
        "emit(Sold(id))": "emit(Mail(id))",
        "use(self) -> None": "use(self) -> Mail",
        '"USE"': "Context(self).after(30, self.drop, Mail()); return Mail()",
        "id: int) -> None:\n        del self.rows[id]": "mail: Mail) -> None:\n        self.total = mail.id",
        '"USED"': "[each.id for each in Shop.sold.events(self)] == [1, 1]",
    }

    async def scenario(cluster):
        await cluster.start(changed(OLD, edits, {"=False": "=True"}), 1)
        await cluster.lead(1)
        await cluster.shop().sell(1)
        await cluster.objects[1][1].put(await cluster.shop().use.using(key="once")())
        await cluster.start(changed(OLD, edits, {"id: int = 1": "id: int = 8"}), 1, 2, 3)
        await cluster.world.sleep(30)
        shop, mails, _ = cluster.objects[1]
        assert [each.id async for _, each in mails.items()] == [1, 1, 1]
        assert (await shop.use.using(key="once")()).id == 1
        assert (await shop.is_used(), await shop.view()) == (True, "({1: 100}, 1)")

    run(scenario, changed(OLD, edits))


def test_timer_runs_without_a_withdrawn_parameter():
    tip = {
        "double(self, id: int)": "double(self, id: int, tip: int = 0)",
        '"USE"': "Context(self).after(20, self.double, 1, 5)",
    }
    removal = {"evolved,": "Removed,", "Locks()]": "Locks(), Removed(2, 'Shop.double.tip')]"}

    async def scenario(cluster):
        await cluster.start(changed(OLD, tip), 3)
        await cluster.lead(3)
        await cluster.shop(3).use()
        await cluster.start(OLD, 3)
        await cluster.world.sleep(20)
        assert await cluster.shop().view() == "({1: 100}, 11)"
        await cluster.start(changed(OLD, removal), 1, 2, 3)
        assert await cluster.agreed() == "({1: 200}, 11)"

    run(scenario)
