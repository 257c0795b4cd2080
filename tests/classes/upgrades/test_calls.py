"""A call is understood completely, or not executed, whichever releases its caller and the nodes have."""

import asyncio
from contextlib import nullcontext, suppress
from dataclasses import replace

import pytest

from tests.classes.upgrades.callers import SHOP, Cluster
from totora import InvalidRequest, OutcomeUnknown, RaftError
from totora.classes.program.possible_copies import PossibleCopies


def edited(*changes, source=SHOP):
    for old, new in zip(changes[::2], changes[1::2], strict=True):
        assert old in source
        source = source.replace(old, new)
    return source


GREETING = edited("paid: int = 0", "paid: int = 0; greeting: str = ''", "- tip)", "- tip, 'hi')")
RENAMED = edited("paid: int", "total: int")
NOTE = edited("# fields", "note: str = ''", "class Order", "@evolved(added={'note': 2})\nclass Order")
FILTER = edited("*, owner", "*, order_by: str = 'date', owner")
NEW_QUERY = edited("# methods", "@query\n    def seven(self) -> int: return 7")
SWAPPED = edited("low: int; high: int", "high: int; low: int")


both_bases = pytest.mark.parametrize("base", ["Transactional", "Replicated"])

# The release of the caller, its call, and the result or the name that the refusal must contain.
CALLS = [
    (FILTER, lambda shop: shop.find(), "order_by"),
    (NEW_QUERY, lambda shop: shop.seven(), "seven"),
    (edited("owner", "status"), lambda shop: shop.find(status="open"), "status"),
    (edited('owner: str = "all"', "owner: int = 0"), lambda shop: shop.find(owner=3), "owner"),
    (edited('text: str = "", ', ""), lambda shop: shop.find(owner="ann"), "'ann'"),
    (GREETING, lambda shop: shop.pay(), "greeting"),
    (RENAMED, lambda shop: shop.pay.using(key="a")(), "total"),
    (edited("paid: int = 0", "paid: str = ''"), lambda shop: shop.pay(), "paid"),
    (edited("cents: int = 70, tip: int = 1", "tip: int = 1, cents: int = 70"), lambda shop: shop.pay(), "Receipt(paid=69)"),
    (edited("tip", "gift"), lambda shop: shop.pay(gift=5), "gift"),
    (
        edited("tip", "gift", "@command\n    def pay", "@command(renamed={'gift': 'tip'})\n    def pay"),
        lambda shop: shop.pay(gift=5),
        "Receipt(paid=65)",
    ),
    (
        edited("@dataclass\nclass Rec", "@evolved(renamed={'total': 'paid'})\n@dataclass\nclass Rec", source=RENAMED),
        lambda shop: shop.pay.using(key="b")(),
        "Receipt(total=69)",
    ),
    (edited("cents: int = 0", "cents: int = 9"), lambda shop: shop.get(0), "Order(cents=0)"),
]  # fmt: skip
UNMARKED = [
    (edited("tip: int = 1", "tip: int = 1, tax: int = 0"), lambda shop: shop.pay(), "tax"),
    (edited(", tip: int = 1", ""), lambda shop: shop.pay.using(key="b")(), "Receipt(paid=69)"),
    (edited("# methods", "@command\n    def new(self) -> None: ..."), lambda shop: shop.new(), "Shop.new"),
    (edited("# fields", "note: str = ''"), lambda shop: shop.save(1, shop.Order()), "Order.note"),
    (SWAPPED, lambda shop: shop.span(), "Pair(high=2, low=1)"),
    (SWAPPED, lambda shop: shop.span.using(key="c")(), "Pair(high=2, low=1)"),
]


@pytest.mark.release
@both_bases
def test_call_is_converted_by_names_or_refused_without_effect(base):
    async def scenario(cluster):
        count = cluster.objects[1][0].count
        for number, (source, call, expected) in enumerate(CALLS + UNMARKED * (base == "Transactional")):
            (shop, *_), before = await cluster.client(source, 1 + number % 2), await count()
            outcome, other = await asyncio.gather(call(shop), shop.plan(9), return_exceptions=True)
            assert other is None
            if expected[-1] in ")'":
                assert repr(outcome) == expected
            else:
                assert isinstance(outcome, InvalidRequest)
                assert expected in str(outcome)
                assert await count() == before

    Cluster(base).run(scenario)


@pytest.mark.release
@both_bases
def test_calls_reach_the_only_node_that_understands_them(base):
    new = edited("# methods", "@query\n    def seven(self) -> int: return 7", source=GREETING)

    async def scenario(cluster):
        await cluster.deploy(new, 3)
        assert (await cluster.objects[3][0].pay()).greeting == "hi"
        await cluster.lead(2)
        for _ in range(2):
            assert await (await cluster.client(new))[0].seven() == 7
            assert (await (await cluster.client(new))[0].pay()).greeting == "hi"
        assert (await cluster.objects[1][0].pay()).paid == 69
        assert await cluster.objects[1][0].count() == 4

    Cluster(base).run(scenario)


@pytest.mark.release
def test_result_that_the_caller_cannot_read_undoes_the_command():
    async def scenario(cluster):
        shop, *_ = await cluster.client(SHOP)
        with pytest.raises(InvalidRequest, match="paid"):
            await shop.pay.using(key="a")(1)
        assert (await shop.pay.using(key="a")(2)).paid == await shop.count() == 1

    Cluster().run(scenario, edited("paid: int", "paid: int | None", "- tip)", "- tip or None)"))


@pytest.mark.release
def test_kept_result_is_read_with_the_type_that_wrote_it():
    async def scenario(cluster):
        await cluster.deploy(RENAMED, 2, 3)
        await cluster.lead(1)
        for key in "ab":
            await cluster.objects[1][0].pay.using(key=key)()
        assert (await (await cluster.client(SHOP, 2))[0].pay.using(key="b")()).paid == 69
        with pytest.raises(OutcomeUnknown, match="total"):
            await cluster.objects[2][0].pay.using(key="b")()

    Cluster().run(scenario)


@pytest.mark.release
@both_bases
def test_old_caller_resets_no_field(base):
    async def scenario(cluster):
        new, new_cache, _ = cluster.objects[1]
        old, old_cache, _ = await cluster.client(SHOP, 2)
        await new.save(1, noted := new.Order(1, "fragile"))
        await new_cache.put("a", noted)
        with pytest.raises(InvalidRequest, match=r"Order\.note"):
            await old_cache.put("a", old.Order(2))
        with (
            nullcontext() if base == "Transactional" else pytest.raises(InvalidRequest, match=r"Order\.note")
        ):
            await old.save(1, old.Order(1))
        assert await new.get(1) == await new_cache.get("a") == noted
        for cents in (1, 2):
            await old_cache.put("b", old.Order(cents))
            if base == "Transactional":  # It also resets `Memo.note`, which is another field.
                await old.save(2, old.Order(cents))
        await new.save(1, new.Order(3))

    Cluster(base).run(scenario, NOTE)


# What a command does with the order of an old caller, and whether that is reported as a possible copy, or refused.
WRITES = [
    ("self.feed.insert(0, order)", False),
    ("self.feed.reverse()", False),
    ("del self.feed[0]", False),
    ("self.feed[0].note = 'other'; self.feed.append(order)", False),
    ("self.rows[2] = order; self.rows[1].note = 'other'", False),
    ("self.feed.append(self.rows.pop(1)); self.rows[2] = order", False),
    ("self.rows.clear()", False),
    ("self.feed = [order]", "refused"),
    ("self.feed[0] = order; self.feed[1].note = 'other'", False),
    ("order.cents = 3; self.feed[0] = order", "refused"),
    ("self.feed.append(self.rows[1]); self.rows[1] = order", False),
    ("del self.rows[1]; self.rows[2] = order", False),
    ("del self.rows[1]; self.feed.append(order)", False),
    ("del self.feed[0]; self.rows[2] = order", True),
    ("self.rows.clear(); self.rows[2] = order", False),
]
WRITING = """feed: list[Order]
    rows: Table[int, Order]

    @command
    def fill(self) -> None:
        self.rows.clear()
        self.feed, self.rows[1] = [Order(1, "fragile"), Order(2)], Order(1, "heavy")

    @command
    def write(self, how: str, order: Order) -> None:
""" + "".join(f"        if how == {how!r}: {how}\n" for how, _ in WRITES)


def test_old_caller_may_move_delete_or_overwrite_a_value(monkeypatch):
    reported = set()
    monkeypatch.setattr(PossibleCopies, "report", lambda self, command, fields: reported.update(fields))

    async def scenario(cluster):
        old, *_ = await cluster.client(edited("# methods", WRITING))
        outcomes = []
        for how, _ in WRITES:
            await old.fill()
            reported.clear()
            try:
                await old.write(how, old.Order(1))
                outcomes.append((how, "Order.note" in reported))
            except InvalidRequest:
                outcomes.append((how, "refused"))
        assert outcomes == WRITES

    Cluster().run(scenario, edited("# methods", WRITING, source=NOTE))


@pytest.mark.release
@pytest.mark.parametrize("version", [1, 2], ids=["marked after it was stored", "mark in force already"])
def test_default_of_a_marked_field_replaces_a_stored_value(version):
    methods = "@command(since=2)\n    def later(self) -> None: ..." * (version == 2)
    old = edited("# methods", methods)
    new = edited("# methods", methods, source=NOTE)
    writer = new if version == 2 else edited("# fields", "note: str = ''", source=old)

    async def scenario(cluster):
        await cluster.deploy(writer, 3)
        await cluster.lead(3)
        shop = cluster.objects[3][0]
        await shop.save(1, shop.Order(5, "gift"))
        await cluster.lead(1)
        shop, *_ = await cluster.client(new)
        await shop.save(1, shop.Order(6))
        assert await shop.get(1) == shop.Order(6, "")

    Cluster().run(scenario, old)


@pytest.mark.release
@both_bases
def test_marked_fields_need_no_new_node(base):
    new = edited(
        "paid: int = 0", "paid: int = 0; greeting: str = ''",
        "@dataclass\nclass Rec", "@evolved(added={'greeting': 2})\n@dataclass\nclass Rec",
        source=NOTE,
    )  # fmt: skip

    async def scenario(cluster):
        await cluster.deploy(new, 3)
        await cluster.world.sleep(3)
        shop, *_ = await cluster.client(new, 2)
        assert await shop.get(0) == shop.Order()
        assert (await shop.pay()).paid == 69
        assert cluster.hosts[1].role == "leader"

    Cluster(base).run(scenario)


@pytest.mark.release
def test_host_that_cannot_take_over_rarely_delays_other_calls():
    async def scenario(cluster):
        await cluster.deploy(GREETING, 3)
        await cluster.world.sleep(3)
        (shop, *_), delayed = await cluster.client(GREETING, 1), 0
        link = cluster.world.network.link(cluster.hosts[3].name, cluster.hosts[1].name)
        usual_ns, link.delay_ns = link.delay_ns, (2_800_000_000, 2_800_000_000)
        await cluster.objects[1][0].pay()
        waiting = asyncio.ensure_future(shop.pay.using(timeout_s=200)())
        for _ in range(60):
            other = asyncio.ensure_future(cluster.objects[1][0].pay())
            await cluster.world.sleep(0.5)
            delayed += not other.done()
            await other
        assert 1 <= delayed <= 5
        link.delay_ns = usual_ns
        assert (await waiting).greeting == "hi"

    Cluster().run(scenario)


@pytest.mark.release
def test_crashing_host_causes_few_elections():
    async def scenario(cluster):
        (shop, *_), served = await cluster.client(GREETING, 1, 2), 0
        for _ in range(16):
            await cluster.deploy(GREETING, 3)
            with suppress(RaftError):
                served += bool(await shop.pay())
            cluster.hosts[3].kill()
            await cluster.world.sleep(4)
        assert 2 <= served <= 6

    Cluster().run(scenario)


@pytest.mark.release
def test_priority_does_not_take_the_leadership_back():
    async def scenario(cluster):
        await cluster.deploy(GREETING, 3)
        cluster.world.settings = replace(cluster.world.settings, priority=5)
        await cluster.deploy(SHOP, 1)
        await cluster.lead(1)
        await cluster.objects[3][0].pay()
        await cluster.world.sleep(30)
        assert cluster.hosts[3].role == "leader"

    Cluster().run(scenario)


@pytest.mark.release
def test_timer_with_a_new_parameter_waits_for_its_release():
    new = edited(
        "order: Order)", "order: Order, is_gift: bool = False)", "id, Order(5)", "id, Order(5), id == 7"
    )

    async def scenario(cluster):
        shop, status = cluster.objects[1][0], cluster.hosts[1].running.status
        await cluster.deploy(new, 3)
        await cluster.objects[3][0].save(1, cluster.objects[3][0].Order())
        await shop.plan(7)
        await shop.plan(8)  # Its default is no use of the parameter.
        await cluster.lead(1)
        await cluster.hosts[3].stop()
        await cluster.world.sleep(20)
        index = status().last_index
        await cluster.world.sleep(12)
        assert (status().timers_set_aside, status().last_index) == (1, index)
        assert (await shop.get(7), await shop.get(8)) == (None, shop.Order(5))
        await cluster.deploy(new, 3)
        await cluster.world.sleep(3)
        assert (await shop.get(7), status().timers_set_aside) == (shop.Order(5), 0)

    Cluster().run(scenario)


@pytest.mark.release
def test_timer_waits_until_a_renamed_parameter_is_declared():
    renamed = edited("order: Order)", "item: Order)", "= order,", "= item,")
    declared = edited(
        "@command\n    def save", "@command(renamed={'item': 'order'})\n    def save", source=renamed
    )

    async def scenario(cluster):
        await cluster.objects[1][0].plan(1)
        for source in renamed, declared:
            await cluster.deploy(source, 2, 3, 1)
            await cluster.world.sleep(30)
            assert (await cluster.objects[1][0].get(1) is None) == (source is renamed)

    Cluster().run(scenario, edited("after(5", "after(25"))


@pytest.mark.release
def test_old_timer_resets_no_field():
    async def scenario(cluster):
        await cluster.objects[1][0].plan(1)
        await cluster.objects[1][0].plan(2)
        await cluster.deploy(NOTE, 2, 3, 1)
        await cluster.world.sleep(8)
        shop = cluster.objects[1][0]
        await shop.save(1, shop.Order(1, "fragile"))
        assert await shop.get(2) is None
        await cluster.world.sleep(20)
        assert (await shop.get(1), await shop.get(2)) == (shop.Order(5, "fragile"), shop.Order(5))

    Cluster().run(scenario, edited("after(5", "after(25"))


@pytest.mark.release
def test_job_with_a_new_value_waits_for_a_worker_that_reads_it():
    new = edited("# fields", "note: str = ''", ", omit_defaults=True", "")

    async def scenario(cluster):
        await cluster.deploy(new, 3)
        (shop, _, jobs), old_jobs = await cluster.client(new), cluster.objects[2][2]
        for order in shop.Order(1, "fragile"), shop.Order(2), shop.Order(3, "heavy"):
            await jobs.put(order)
        async with await old_jobs.take(timeout_s=5) as task:
            assert task.value.cents == 2
        await cluster.world.sleep(1)
        assert await old_jobs.try_take() is None
        await cluster.deploy(SHOP, 3)
        old_worker = asyncio.ensure_future(old_jobs.take())
        await cluster.world.sleep(2)
        assert [each.jobs_set_aside for each in cluster.statuses()] == [2, 2, 2]
        for note in "fragile", "heavy":
            async with await jobs.try_take() as task:
                assert (task.value.note, task.deliveries) == (note, 1)
        new_worker = asyncio.ensure_future(jobs.take())
        await cluster.world.sleep(1)
        for worker, order in (new_worker, shop.Order(4, "late")), (old_worker, shop.Order(5)):
            await jobs.put(order)
            async with await worker as task:
                assert task.value.cents == order.cents

    Cluster().run(scenario)


@pytest.mark.release
def test_job_keeps_the_default_of_its_writer():
    async def scenario(cluster):
        shop, _, jobs = await cluster.client(edited("cents: int = 0", "cents: int = 9"))
        await jobs.put(shop.Order())
        async with await cluster.objects[1][2].take() as task:
            assert task.value.cents == 9

    Cluster().run(scenario)


@pytest.mark.release
@pytest.mark.parametrize("edit", [("A = 1", "A = 1; B = 2"), ("# more", "note: str = ''")])
def test_first_job_that_an_old_worker_cannot_decode_is_set_aside(edit):
    job = (
        "class Job(msgspec.Struct, forbid_unknown_fields=True):\n    size: Size = list(Size)[-1]\n    # more"
    )
    old = edited("Queue(Order", "Queue(Job") + f"\nclass Size(enum.Enum):\n    A = 1\n{job}\nShop.Job = Job"

    async def scenario(cluster):
        shop, _, jobs = await cluster.client(edited(*edit, source=old), 2)
        await jobs.put(shop.Job())
        assert await cluster.objects[3][2].try_take() is None
        async with await jobs.take() as task:
            assert task.value == shop.Job()

    # With a catalog, the leader would refuse or convert a job whose type only a client has.
    Cluster("Replicated").run(scenario, old)


@pytest.mark.release
def test_dict_without_a_catalog_keeps_a_field_that_no_member_has():
    old = edited("Dict(Order", "Dict(Receipt", "Shop.Order =", "Shop.Receipt = Receipt\nShop.Order =")

    async def scenario(cluster):
        new = edited("paid: int = 0", "paid: int = 0; note: str = ''", source=old)
        shop, cache, _ = await cluster.client(new, 2)
        await cache.put("a", shop.Receipt(1, "fragile"))
        old_cache = cluster.objects[3][1]
        with pytest.raises(InvalidRequest, match=r"Receipt\.note"):
            await old_cache.put("a", await old_cache.get("a"))

    Cluster("Replicated").run(scenario, old)


@pytest.mark.release
def test_dict_keeps_a_field_that_only_the_catalog_has():
    old = edited("Dict(Order", "Dict(Receipt")

    async def scenario(cluster):
        await cluster.deploy(edited("Dict(Order", "Dict(Receipt", source=GREETING), 1, 2, 3)
        await cluster.world.sleep(8)
        shop, cache, _ = cluster.objects[1]
        await cache.put("a", await shop.pay())
        await cluster.world.stop_all()
        await cluster.deploy(old, 1, 2, 3)
        await cluster.world.sleep(8)
        cache = cluster.objects[1][1]
        with pytest.raises(InvalidRequest, match=r"Receipt\.greeting"):
            await cache.put("a", await cache.get("a"))

    Cluster().run(scenario, old)
