"""Errors about the names of objects and methods say which one is wrong."""

import pytest

from support.ports import free_addresses
from support.waiting import run
from tests.machinery.nodes import QUICK
from totora import Client, ConfigurationError, Events, Node, Replicated, Service, Transactional, command
from totora.objects import Dict, Queue


class Tickets(Transactional):
    changes = Events(str)

    @command
    def sell(self) -> str:
        self.changes.emit("sold")
        return "sold"


def test_object_that_is_missing_from_the_service():
    with pytest.raises(ConfigurationError, match=r"Tickets .* add it to your Service"):
        Tickets().sell.wait()


@pytest.mark.slow
@pytest.mark.parametrize("name", [name for name in vars(Replicated) if not name.startswith("_")])
def test_helper_with_a_name_of_the_base_class_works_or_is_refused(name):
    def helper(self, *arguments):
        return None

    try:
        kind = type("Hotline", (Tickets,), {name: helper})
    except ConfigurationError as error:
        refusal = str(error)
    else:
        with Service(hotline := kind()).testing():
            assert hotline.sell.wait() == "sold"
            assert next(hotline.changes.listen(after=0)).value == "sold"
        return
    assert name in refusal


@pytest.mark.slow
@pytest.mark.parametrize("others", [list, lambda: [Dict(str, "notes")], lambda: [Tickets()]])
def test_misspelt_queue(others):
    async def scenario():
        nodes, queue = free_addresses(1), Queue(str, "paymnts")
        async with Node(
            1,
            nodes,
            objects=[Tickets(), Dict(str, "notes"), Queue(str, "payments")],
            settings=QUICK,
            data_dir=":memory:",
        ):
            with pytest.raises(Exception, match=r"objects are Tickets, notes, payments:|paymnts"):
                async with Client(nodes, objects=[queue, *others()], settings=QUICK):
                    await queue.try_take()

    run(scenario())
