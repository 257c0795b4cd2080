"""A query of another release is understood completely, or refused."""

import sys
from types import ModuleType

import pytest
from msgspec.structs import replace

from totora import Client, ConfigurationError, InvalidRequest
from totora.sim import Cluster, World

pytestmark = pytest.mark.slow

SOURCE = """
from dataclasses import dataclass
from totora import SqliteMachine, query

@dataclass
class Page:
    {page}

class Shop(SqliteMachine):
    @query
    def orders(self, {parameters}) -> {returns}:
        return {result}
"""
OLD = {
    "parameters": "customer: int, *, limit: int = 50",
    "returns": "list[int]",
    "result": "[customer, limit]",
    "page": "first: int; last: int",
}


@pytest.fixture
def release(monkeypatch):
    def release(**edits):
        module = ModuleType("edited_shop")
        monkeypatch.setitem(sys.modules, module.__name__, module)
        exec(SOURCE.format(**OLD | edits), vars(module))  # noqa: S102
        module.Shop.__totora_methods__.signature  # noqa: B018  It reads the annotations in this module.
        return module.Shop

    return release


def ask(caller, *nodes):
    """Returns the outcome of `orders(7, limit=2)` at a client of nodes with these releases."""

    async def scenario(world):
        for host, node in zip(world.hosts.values(), nodes, strict=True):
            world.machine = node
            await host.start()
        await world.elected()
        shop, ports = caller(), world.client_ports(world.fork())
        async with Client(world.nodes, machine=shop, ports=lambda: ports):
            try:
                return await shop.orders(7, limit=2)
            except InvalidRequest as error:
                return error

    return World(1, size=len(nodes)).run(scenario)


def ask_attached(caller, node):
    with Cluster(1, machine=node) as cluster:
        return cluster.start().settle().attach(caller()).orders.wait(7, limit=2)


UNDERSTOOD = [
    "customer: int, offset: int = 0, *, limit: int = 50",
    "customer: int, *, limit: int = 50, offset: int = 0",
    "limit: int, customer: int",
    "customer: int | None, *, limit: int = 10",
]
REFUSED = {
    "customer: int": "limit",
    "customer: int, *, offset: int = 0": "limit",
    "product: int, *, limit: int = 50": "product",
    "customer: str, *, limit: int = 50": "customer",
    "customer: int, shop: int, *, limit: int = 50": "shop",
}


@pytest.mark.parametrize("parameters", UNDERSTOOD)
def test_arguments_are_matched_by_name(parameters, release):
    old, new = release(), release(parameters=parameters)
    assert ask(old, new) == ask_attached(old, new) == [7, 2]


@pytest.mark.parametrize("parameters", REFUSED)
def test_argument_that_would_change_its_meaning_is_refused(parameters, release):
    old, new = release(), release(parameters=parameters, result="[]")
    assert f"`{REFUSED[parameters]}`" in str(ask(old, new))
    with pytest.raises(ConfigurationError, match=f"`{REFUSED[parameters]}`"):
        ask_attached(old, new)


def test_query_goes_to_the_node_that_understands_it(release):
    old, new = release(), release(parameters=UNDERSTOOD[0], result="[customer, limit, offset]")
    assert ask(new, old, old, new) == [7, 2, 0]


def test_result_that_the_caller_would_misread_is_refused(release):
    old = release(page="first: int; last: int = 0", returns="Page", result="Page(customer, limit)")
    renamed = release(page="first: int; end: int = 0", returns="Page", result="Page(customer, limit)")
    grown = release(
        page="first: int; last: int; more: int", returns="Page", result="Page(customer, limit, 1)"
    )
    assert "`Page.last`" in str(ask(old, renamed))
    assert vars(ask(old, grown)) == {"first": 7, "last": 2}


def test_release_without_descriptions_keeps_working(release):
    """Callers and nodes of totora 0.8.0 have none."""
    old, new = release(), release(parameters=UNDERSTOOD[1])
    methods = old.__totora_methods__
    methods.signature = replace(methods.signature, interface=None)
    assert ask(old, new) == [7, 2]
