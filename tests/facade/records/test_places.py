"""The table of the kinds of records against the places where totora decodes them."""

from contextlib import contextmanager
from dataclasses import dataclass, field
from datetime import date
from functools import partial
from itertools import product

import pytest

from tests.facade.records.kinds import (
    CHANGED,
    HARMLESS_RESULTS,
    INVENTED,
    LOST_SUBCLASSES,
    WHOLE,
    Booking,
    view,
)
from totora import (
    Client,
    ConfigurationError,
    InvalidRequest,
    Replicated,
    Service,
    Settings,
    SqlDatabase,
    SqliteMachine,
    Transactional,
    command,
    query,
)
from totora.sim import Cluster, Divergence, NondeterminismError

pytestmark = pytest.mark.slow


def machine_for(base, hint, arrived, result=None):
    """Return a class with `apply`, which collects its commands in `arrived`, and returns `result`."""

    class Machine(base):
        def apply(self, command: hint) -> hint | None:
            arrived.append(command)
            return result

        def query(self, query: hint | None) -> hint | None:
            arrived.append(query)
            return result

    return Machine


def methods_for(hint, arrived, results):
    """Return methods that collect their arguments in `arrived`, or return the last item of `results`."""

    def write(self, value: hint) -> None:
        arrived.append(value)

    def read(self, value: hint) -> None:
        arrived.append(value)

    def give(self) -> hint:
        return results[-1]

    def show(self) -> hint:
        return results[-1]

    return {write: command, read: query, give: command, show: query}


def class_for(base, hints, arrived, results):
    """Return a class with those methods for each annotation. They are numbered, as in `write0`."""
    members = {"__module__": __name__}
    for number, hint in enumerate(hints):
        for function, mark in methods_for(hint, arrived, results).items():
            function.__name__ += str(number)
            members[function.__name__] = mark(function)
    return type(base)("Shop", (base,), members)


@contextmanager
def on_real_node(kind):
    """Run a class with methods on a real node, and yield the object whose methods can be called."""
    shop = None if issubclass(kind, SqlDatabase) else kind()
    service = Service(machine=kind) if shop is None else Service(shop)
    with service.testing():
        yield service.machine if shop is None else shop


def into_log(hint, value):
    with Cluster(1, entry_type=hint) as cluster:
        cluster.start().propose(value)
        return cluster.values(1)[-1]


def into_machine(base):
    def send(hint, value):
        arrived = []
        with Cluster(1, machine=machine_for(base, hint, arrived)) as cluster:
            cluster.start().apply(value)
        return arrived[0]

    return send


def into_query_of_client(hint, value):
    arrived = []
    machine = machine_for(object, hint, arrived)
    with Cluster(1, machine=machine) as cluster:
        world = cluster.start().world

        async def ask(_):
            async with Client(
                world.addresses, machine=machine, ports=lambda: world.client_ports(world.fork())
            ) as client:
                await client.query(value)

        cluster.call(ask)
    return arrived[0]


def through_methods(base, kinds, methods):
    """Send a value of each kind through each of these methods.

    Yields the names of both, the value, and what has arrived or was raised.
    """
    arrived, results = [], []
    with on_real_node(class_for(base, [hint for hint, _ in kinds.values()], arrived, results)) as shop:
        for (number, (name, (_, make))), method in product(enumerate(kinds.items()), methods):
            results.append(value := make())
            before, call = view(value), getattr(shop, f"{method}{number}").wait
            try:
                outcome = (call(value) or arrived[-1]) if method in ARGUMENT_METHODS else call()
            except (InvalidRequest, ConfigurationError) as error:
                outcome = error
            assert view(value) == before, f"the sender's own object has changed: {name}, {method}"
            yield f"{name}, {method}", value, outcome


def result_methods(base):
    """Every node executes the commands of a plain class, so only its queries can refuse a result."""
    return ("show",) if base is Replicated else ("give", "show")


BASES = [SqlDatabase, Transactional, Replicated]
ARGUMENT_METHODS = ("write", "read")
ARGUMENTS = {
    "log": into_log,
    "apply in memory": into_machine(object),
    "apply on disk": into_machine(SqliteMachine),
    "query of a client": into_query_of_client,
}


def simulated_machine(base, method):
    def run(hint, value):
        class Machine(base):
            def apply(self, command: int) -> hint:
                return value

            def query(self, query: int) -> hint:
                return value

        with Cluster(1, machine=Machine) as cluster:
            return getattr(cluster.start(), method)(1)

    return run


async def awaiting(method, _node):
    return await method()


def simulated_class(base):
    def run(hint, value):
        kind = class_for(base, [hint], [], [value])
        with Cluster(1, machine=kind, settings=Settings(execute_on="all")) as cluster:
            shop = cluster.start().attach(kind())
            return cluster.call(partial(awaiting, shop.give0))

    return run


SIMULATED_RESULTS = {
    "apply in memory": simulated_machine(object, "apply"),
    "query in memory": simulated_machine(object, "query"),
    "apply on disk": simulated_machine(SqliteMachine, "apply"),
    "query on disk": simulated_machine(SqliteMachine, "query"),
    "plain command": simulated_class(Replicated),
    "transactional command on all nodes": simulated_class(Transactional),
}


@pytest.mark.parametrize("place", ARGUMENTS)
@pytest.mark.parametrize("name", CHANGED | INVENTED)
def test_argument_that_would_change_is_refused(name, place):
    hint, make = (CHANGED | INVENTED)[name]
    value = make()
    before = view(value)
    with pytest.raises(InvalidRequest, match="another value"):
        ARGUMENTS[place](hint, value)
    assert view(value) == before


@pytest.mark.parametrize("base", BASES)
def test_method_refuses_an_argument_that_would_change(base):
    for case, _, outcome in list(through_methods(base, CHANGED | INVENTED, ARGUMENT_METHODS)):
        assert isinstance(outcome, InvalidRequest), case
        assert "another value" in str(outcome), case


@pytest.mark.parametrize("base", BASES)
def test_method_refuses_a_result_that_would_change(base):
    for case, _, outcome in list(through_methods(base, CHANGED | LOST_SUBCLASSES, result_methods(base))):
        assert isinstance(outcome, ConfigurationError), case
        assert "would arrive" in str(outcome), case


@pytest.mark.parametrize("place", SIMULATED_RESULTS)
@pytest.mark.parametrize("name", CHANGED | LOST_SUBCLASSES)
def test_simulator_reports_a_result_that_no_node_refuses(name, place):
    hint, make = (CHANGED | LOST_SUBCLASSES)[name]
    with pytest.raises(Divergence, match=r"would arrive (with another value|as)"):
        SIMULATED_RESULTS[place](hint, make())


@pytest.mark.parametrize("place", ARGUMENTS)
@pytest.mark.parametrize("name", WHOLE)
def test_ordinary_record_arrives_whole(name, place):
    hint, make = WHOLE[name]
    value = make()
    before = view(value)
    assert view(ARGUMENTS[place](hint, value)) == before
    assert view(value) == before


@pytest.mark.parametrize("base", BASES)
def test_ordinary_record_passes_through_methods(base):
    for case, value, outcome in list(through_methods(base, WHOLE, (*ARGUMENT_METHODS, "give", "show"))):
        assert view(outcome) == view(value), case


@pytest.mark.parametrize("base", BASES)
def test_result_may_have_more_than_its_annotation(base):
    for case, _, outcome in list(through_methods(base, HARMLESS_RESULTS, ("give", "show"))):
        assert outcome == [Booking(9)], case


@pytest.mark.parametrize("place", SIMULATED_RESULTS)
def test_simulator_accepts_such_a_result(place):
    for hint, make in HARMLESS_RESULTS.values():
        assert SIMULATED_RESULTS[place](hint, make())


def test_command_of_all_nodes_keeps_its_outcome_on_a_real_node():
    """A test only warns, because the command has taken effect."""
    with pytest.warns(RuntimeWarning, match="Debit would arrive as Booking"):
        ((_, _, outcome),) = through_methods(Replicated, {"": LOST_SUBCLASSES["a class variable"]}, ["give"])
    assert outcome == Booking(9)


@dataclass
class Visit:
    day: date = field(init=False)

    def __post_init__(self):
        self.day = date.today()  # noqa: DTZ011 - This is the mistake.


@pytest.mark.parametrize("place", ARGUMENTS)
def test_simulator_reports_a_hook_that_reads_the_date(place):
    with pytest.raises(NondeterminismError, match=r"Visit.__post_init__ calls datetime.date.today"):
        ARGUMENTS[place](Visit, Visit())


@pytest.mark.parametrize("base", BASES)
def test_simulator_reports_that_hook_in_the_argument_of_a_method(base):
    kind, visit = class_for(base, [Visit], [], []), Visit()

    def run():
        with Cluster(1, machine=kind) as cluster:
            shop = cluster.start().attach(kind())
            cluster.call(partial(awaiting, partial(shop.write0, visit)))

    with pytest.raises(NondeterminismError, match=r"Visit.__post_init__"):
        run()
