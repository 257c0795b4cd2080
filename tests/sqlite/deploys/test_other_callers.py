"""A caller of another release gets the right result, or a refusal without an effect. Its arguments are never dropped."""

import pytest

from tests.machinery.marks import marked
from tests.sqlite.deploys.edits import ADDITIONS, CENTS, GUESTS, NONE_TO_INT, PAY, line, method, release
from tests.sqlite.deploys.site import run
from totora import ConfigurationError, InvalidRequest, OutcomeUnknown
from totora.sim import Cluster

GUESTS_OF_FIRST = "SELECT guests FROM bookings WHERE id = ?", 1


def returning(annotation, value):
    """A release whose command `book` has this result."""
    return release(("-> Receipt", f"-> {annotation}"), ("return Receipt(id=id)", f"return {value}"))


def book(store):
    return store.book.using(key="first")("Emma")


def rows(store):
    return store.rows()


def with_default(name):
    return f"TypedDict('Amount', {{'{name}': int}}, total=False)"


PRICED = "NamedTuple('Priced', [('id', int), ('price', Decimal)])"
MISREAD = {
    "text that is no UUID": (("str", "'A7'"), ("UUID", "UUID(CODE)")),
    "cents and Decimal": (("int", "1250"), ("Decimal", "Decimal('12.50')")),
    "Decimal and cents": (("Decimal", "Decimal('12.50')"), ("int", "1250")),
    "cents in a tuple": (("tuple[int, int]", "(1, 1250)"), (PRICED, "(1, Decimal('12.50'))")),
    "UUID and date": (("UUID", "UUID(CODE)"), ("date", "date(2027, 1, 1)")),
    "dict without the field": (("dict[str, int]", "dict(euros=12)"), ("Total", "Total(1250)")),
    "longer named tuple": (("Span", "Span(3, 5)"), ("tuple[int]", "(3,)")),
    "item before a renamed item": (
        ("NamedTuple('Visit', [('floor', int), ('days', int)])", "(9, 3)"),
        ("NamedTuple('Visit', [('nights', int)])", "(3,)"),
    ),
    "unknown literal": (("Literal['a', 'b']", "'b'"), ("Literal['a']", "'a'")),
    "fraction": (("float", "12.5"), ("int", "12")),
    "None": (("Total | None", "None"), ("Total", "Total(1)")),
    "text for a number": (("str", "'A7'"), ("int", "7")),
    "renamed field": (
        (with_default("cents"), "dict(cents=1250)"),
        (with_default("price"), "dict(price=1250)"),
    ),
    "no result": (("None", "None"), ("int", "1")),
}


@pytest.mark.parametrize("name", marked(MISREAD, slow_from=2))
def test_result_that_would_be_misread_is_refused_without_an_effect(name):
    nodes, caller = (returning(*each) for each in MISREAD[name])

    async def scenario(site):
        await site.start(nodes)
        assert isinstance(await site.outcome(caller, book), InvalidRequest)
        assert await site.outcome(nodes, rows) == []
        # The key is still unused.
        assert await site.outcome(nodes, book) == eval(MISREAD[name][0][1], vars(nodes))  # noqa: S307
        # Now the call has taken effect, so its retry must not be told the opposite.
        assert isinstance(await site.outcome(caller, book), OutcomeUnknown)
        assert await site.outcome(nodes, rows) == [("Emma", 1)]

    run(scenario, size=1)


KEPT = {
    "in place of None": (NONE_TO_INT, lambda store: store.leave.using(key="first")(1), "None", "1"),
    "field": (CENTS, book, "Receipt(1)", "Receipt(1, 1250)"),
    "last item": (
        (line("#ITEM", "cents: int = 0"), ("Stay(nights=length", "Stay(cents=150, nights=length")),
        lambda store: store.extend.using(key="first")(1, 3),
        "Stay(3)",
        "Stay(3, 150)",
    ),
    "first item": (
        ADDITIONS["first item of a named tuple"].replacements,
        lambda store: store.extend.using(key="first")(1, 3),
        "Stay(3)",
        "Stay(9, 3)",
    ),
}


@pytest.mark.parametrize("is_old_first", [True, False])
@pytest.mark.parametrize("name", marked(KEPT, slow_from=1))
def test_key_keeps_the_whole_result_whichever_release_asks_first(name, is_old_first):
    replacements, call, *results = KEPT[name]
    releases = release(), release(*replacements)
    callers = list(zip(releases, results, strict=True))

    async def scenario(site):
        await site.start(releases[1])
        for module, expected in 2 * (callers if is_old_first else callers[::-1]):
            assert await site.outcome(module, call) == eval(expected, vars(module))  # noqa: S307
            # The next leader has the key from its log.
            await site.lead((await site.world.elected()).id % 3 + 1)

    run(scenario)


@pytest.mark.slow
def test_caller_gets_a_result_in_the_form_of_its_release():
    async def scenario(site):
        await site.start(release(*ADDITIONS["first item of a named tuple"].replacements))
        assert await site.outcome(release(), lambda store: store.extend(1, 3)) == (3,)

    run(scenario)


@pytest.mark.slow
def test_attached_object_does_not_use_a_removed_node_of_its_release():
    releases = [release()]
    with Cluster(3, machine=lambda: releases[-1].Store()) as cluster:  # noqa: PLW0108
        follower = cluster.start().settle().leader() % 3 + 1
        releases.append(release(*CENTS))
        cluster.restart(follower).settle()
        cluster.call(lambda node: node.members.remove(follower))
        assert cluster.advance(1).attach(releases[-1].Store()).exists.wait() == 1


@pytest.mark.slow
@pytest.mark.parametrize("of_nodes", [(), (line("#FIELD", "note: str = ''"),)])
def test_field_that_no_node_knows_gets_its_default(of_nodes):
    caller = release(*CENTS)

    async def scenario(site):
        await site.start(release(*of_nodes))
        assert await site.outcome(caller, book) == await site.outcome(caller, book) == caller.Receipt(1, 0)
        await site.world.hosts[3].stop()
        assert await site.outcome(caller, lambda store: store.book("Anne")) == caller.Receipt(2, 0)

    run(scenario)


@pytest.mark.slow
def test_field_that_one_node_knows_gets_its_value():
    new = release(*CENTS)

    async def scenario(site):
        await site.start(release())
        await site.restart(3, new)
        await site.lead(1)
        assert await site.outcome(new, book) == new.Receipt(1, 1250)

    run(scenario)


def test_late_caller_of_a_release_that_was_taken_back_is_refused():
    new = release(method(PAY), *GUESTS)

    async def scenario(site):
        await site.start(release())
        for call in (lambda store: store.pay(1)), (lambda store: store.book("Emma", guests=4)):
            error = await site.outcome(new, call)
            assert isinstance(error, InvalidRequest)
            assert "no effect" in str(error)
        assert await site.outcome(new, rows) == []

    run(scenario)


@pytest.mark.slow
def test_renamed_and_added_parameter_serve_the_former_callers():
    new = release(*GUESTS, ("who", "guest"))

    async def scenario(site):
        await site.start(new)
        await site.outcome(release(), book)
        assert await site.outcome(new, rows) == [("Emma", 1)]

    run(scenario, size=1)


@pytest.mark.slow
@pytest.mark.parametrize("key", [None, "first"])
def test_attached_object_gets_a_leader_of_its_release(key):
    old, new = release(), release(method(PAY), *GUESTS, *CENTS)
    releases = [old]
    with Cluster(3, machine=lambda: releases[-1].Store()) as cluster:  # noqa: PLW0108
        leader = cluster.start().settle().leader()
        releases.append(new)
        cluster.restart(leader % 3 + 1).settle()
        store = cluster.attach(new.Store())
        assert store.book.using(key=key).wait("Emma", guests=4) == new.Receipt(1, 1250)
        assert store.one.wait(*GUESTS_OF_FIRST) == 4
        assert store.pay.wait(1) == 1
        assert cluster.attach(old.Store()).book.wait("Anne") == old.Receipt(2)
        # Without a usable node of its own release, it uses the leader.
        cluster.partition([leader % 3 + 1]).advance(5)
        assert store.leave.wait(1) is None


@pytest.mark.slow
@pytest.mark.parametrize("key", [None, "first"])
def test_attached_object_is_refused_where_an_argument_would_be_dropped(key):
    with Cluster(1, machine=release().Store) as cluster:
        store = cluster.start().settle().attach(release(method(PAY), *GUESTS).Store())
        with pytest.raises(ConfigurationError, match="`guests`"):
            store.book.using(key=key).wait("Emma", guests=4)
        with pytest.raises(ConfigurationError, match=r"no command Store\.pay"):
            store.pay.using(key=key).wait(1)
        assert store.rows.wait() == []
        cluster.attach(release(("who", "guest")).Store()).book.wait("Emma")
        assert store.rows.wait() == [("Emma", 1)]
