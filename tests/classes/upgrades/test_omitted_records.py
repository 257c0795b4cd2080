"""A record that a struct omits as its default gains a field like any other record."""

import pytest

from tests.classes.upgrades.shop import Shops
from totora import ConfigurationError

pytestmark = pytest.mark.release

OLD = """
import msgspec
from totora import Context, Table, Transactional, command, query
from totora.objects import Queue

class Inner(msgspec.Struct, frozen=True):
    n: int = 0
    #note: str = ""

class Outer(msgspec.Struct, omit_defaults=True):
    n: int
    inner: Inner = Inner()

jobs = Queue(Outer, "jobs")

class Shop(Transactional):
    rows: Table[int, Outer]

    @command
    def save(self, id: int, row: Outer, is_later: bool = False) -> None:
        if is_later:
            Context(self).after(1, self.save, id, row)
        else:
            self.rows[id] = row

    @command
    def renew(self, id: int) -> None:
        self.rows[id] = row = Outer(2)
        jobs.put.direct(row)
        jobs.put.direct(Outer(3))

    @query
    def all(self) -> list[Outer]:
        return list(self.rows.values())

def objects():
    return [Shop(), Queue(Outer, "jobs")]

Shop.Inner, Shop.Outer = Inner, Outer
"""


@pytest.mark.parametrize("options", ["", ", array_like=True"])
def test_added_field_keeps_its_value(options):
    cluster, first = Shops(), OLD.replace("=True)", f"=True{options})")
    second = first.replace("#note", "note")

    async def main(world):
        await cluster.start(first, 1, 2, 3)
        await cluster.lead(1)
        with pytest.raises(ConfigurationError, match="had the default"):
            await cluster.start(second.replace("Inner()", "Inner(note='other')"), 3)
        await cluster.start(second, 3)
        old, new = cluster.shop(1), cluster.shop(3)
        for id in range(5):
            await new.save(id, new.Outer(1, new.Inner(1, "kept")))
        for leader in 3, 1:
            await cluster.lead(leader)
            await old.save(leader, old.Outer(2))
            await old.save(leader + 1, old.Outer(2), is_later=True)
            await world.sleep(3)
        await old.renew(0)
        await cluster.start(first, 3)
        await cluster.start(second, 3)
        new, jobs = cluster.objects[3]
        kept = new.Outer(2, new.Inner(0, "kept"))
        assert await new.all() == [kept] * 5
        assert [job async for _, job in jobs.items()] == [kept, new.Outer(3)]

    cluster.world.run(main)
