"""An import has the same outcome whether the leader alone checks its rows, or every node does."""

import asyncio
from collections import Counter
from dataclasses import dataclass
from itertools import product

import pytest
from msgspec.msgpack import encode

from totora import InvalidRequest, Settings, Table, Transactional, command, not_yet, query
from totora.classes.store.changes import RecordChange
from totora.machines import Objects
from totora.objects import Dict
from totora.sim import World

pytestmark = pytest.mark.slow

NAMES = (("Ledger", "accounts"), ("prices", ""))
DECODED = Counter()

both_ways = pytest.mark.parametrize("execute_on", ["leader", "all"])


@dataclass
class Account:
    cents: int

    def __post_init__(self):
        DECODED[self.cents] += 1
        if self.cents < 0:
            raise ValueError("it is overdrawn")


class Ledger(Transactional):
    accounts: Table[str, Account]

    @command
    def cents(self, name: str) -> int | None:
        return self.accounts[name].cents if name in self.accounts else None

    @query
    def opened(self, name: str) -> int:
        if name not in self.accounts:
            raise not_yet(self, "no such account")
        return self.accounts[name].cents


def row(name, cents, expected=None):
    return RecordChange(
        0, encode(name), encode({"cents": cents}), 0, expected and encode({"cents": expected})
    )


def price(name, value, expected=None):
    return RecordChange(1, encode(name), encode(value), 0, expected and encode(expected))


def run(execute_on, scenario):
    """The scenario gets the records, the ledger and the prices of each node."""
    world, nodes = World(1, settings=Settings(segment_bytes=4 << 20, execute_on=execute_on)), []
    DECODED.clear()

    async def whole(_):
        for host in world.hosts.values():
            machine = Objects(objects := [Ledger(), Dict(int, "prices")])
            world.machine = lambda machine=machine: machine
            machine.bind(await host.start())
            nodes.append((machine.program.records, *objects))
        await world.elected()
        await scenario(*nodes)
        assert not any(host.running.status().diverged for host in world.hosts.values())

    world.run(whole)


@both_ways
def test_entry_writes_all_of_its_records_or_none(execute_on):
    async def scenario(*nodes):
        records, (_, ledger, _), (_, _, prices) = nodes[0][0], nodes[1], nodes[2]
        for number, (has_row, has_price) in enumerate(product([None, "new", "changed"], repeat=2)):
            name = str(number)
            changes = [price(name, 7, 1 if has_price == "changed" else None)] * bool(has_price)
            changes += [row(name, 5, 1 if has_row == "changed" else None)] * bool(has_row)
            conflicts = [position for position, each in enumerate(changes) if each.expected]
            written = records.write(1, NAMES, tuple(changes), False)
            # These commands arrive at any time, also before the leader has applied the entry.
            seen = [await ledger.cents(name) for _ in range(3)]
            assert await written == conflicts
            cents = 5 if has_row and not conflicts else None
            assert set(seen) <= {None, cents}
            assert [await each[1].cents(name) for each in nodes] == [cents] * 3
            assert await prices.get(name) == (7 if has_price and not conflicts else None)

    run(execute_on, scenario)


@both_ways
def test_command_never_reads_rows_of_an_entry_that_a_put_has_overtaken(execute_on):
    async def scenario(*nodes):
        for number, (first, second, third) in enumerate(product(nodes, repeat=3)):
            if second is not third:
                name = str(number)
                _, conflicts, cents = await asyncio.gather(
                    first[2].put(name, 1),
                    second[0].write(1, NAMES, (row(name, 5), price(name, 7)), False),
                    third[1].cents(name),
                )
                assert await third[1].cents(name) == (None if conflicts else 5)
                assert cents is None or not conflicts

    run(execute_on, scenario)


@both_ways
@pytest.mark.parametrize("bad", [row("bob", -1), price(5, 1), RecordChange(2, b"", b"", 0, None)])
def test_invalid_record_fails_the_whole_entry(execute_on, bad):
    async def scenario(one, other, _):
        with pytest.raises(Exception, match=r"overdrawn|Expected|out of range"):
            await one[0].write(1, NAMES, (row("ann", 5), price("pear", 7), bad), False)
        assert (await other[1].cents("ann"), await other[2].get("pear")) == (None, None)

    run(execute_on, scenario)


@pytest.mark.parametrize(("execute_on", "nodes"), [("leader", 1), ("all", 3)])
def test_rows_are_checked_once_and_wake_waiting_queries(execute_on, nodes):
    async def scenario(one, other, _):
        assert await one[0].write(1, NAMES, (row("bob", 1),), False) == []
        waiting = other[1].opened("ann")
        assert await one[0].write(1, NAMES, (row("bob", 6), row("bob", 1), row("ann", 5)), True) == []
        assert (await waiting, await other[1].opened("bob")) == (5, 1)
        assert nodes <= DECODED[6] < 3 * nodes

    run(execute_on, scenario)


@both_ways
def test_entry_takes_no_idempotency_key(execute_on):
    async def scenario(one, other, _):
        with pytest.raises(InvalidRequest, match="not a command of the objects"):
            await one[0].write.using(key="a")(1, NAMES, (row("ann", 5),), False)
        assert await other[1].cents.using(key="a")("ann") is None

    run(execute_on, scenario)


def test_command_cannot_follow_an_undecided_entry_in_its_request():
    async def scenario(one, *_):
        await one[0].write(1, NAMES, (), False), await one[1].cents("ann")
        written, read = one[0].write(1, NAMES, (row("ann", 5), price("pear", 7)), False), one[1].cents("ann")
        with pytest.raises(InvalidRequest, match="follows an import"):
            await read
        assert (await written, await one[1].cents("ann")) == ([], 5)

    run("leader", scenario)
