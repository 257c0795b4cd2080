"""Counts the library's Python calls for a node's own queries. Counts are the same on every machine, unlike times.

The limits leave room for one or two more calls. Raise them if clearer code needs more.
"""

import asyncio
import sys

import msgspec
import pytest

from support.counts import Profiler
from totora import Leased, Stale, Transactional, command, query
from totora.classes.objects import Objects
from totora.sim.world import World

IN_FLIGHT = 500


class Frozen(msgspec.Struct, frozen=True, tag=True):
    key: str


class Plain(msgspec.Struct, tag=True):
    key: str


class Many(msgspec.Struct, tag=True):
    key: list[str]


class Echo:
    def apply(self, command: int) -> None:
        pass

    def query(self, query: Frozen | Plain | Many | str) -> str | list[str]:
        return query if isinstance(query, str) else query.key


class Names(Transactional):
    @command
    def touch(self) -> None:
        pass

    @query
    def echo(self, key: str) -> str:
        return key


def calls_for_each(ask, keys=None, *, machine=Echo, at_follower=False):
    """Return the calls of all three nodes for each query of a burst. `ask` gets a node, and returns what sends a key."""
    keys = keys or list(map(str, range(IN_FLIGHT)))
    profiler = Profiler("schema")

    async def main(world):
        await world.start_all()
        leader = await world.elected()
        send = ask((world.hosts[leader.id % 3 + 1] if at_follower else leader).running)
        await send(keys[0])
        await world.sleep(1)
        sys.setprofile(profiler)
        try:
            answers = await asyncio.gather(*map(send, keys))
        finally:
            sys.setprofile(None)
        assert answers == keys

    World(1, size=3, machine=machine).run(main)
    assert profiler.calls.total() > len(keys), "the profiler sees the queries"
    return profiler.calls.total() / len(keys)


def sending(kind, **options):
    return lambda node: lambda key: node.query(kind(key), **options)


@pytest.mark.parametrize("at_follower", [False, True])
@pytest.mark.parametrize("timeout_s", [None, 3])
@pytest.mark.parametrize("kind", [str, Frozen, Plain])
def test_flat_query_joins_its_group_in_few_calls(kind, timeout_s, at_follower):
    assert calls_for_each(sending(kind, timeout_s=timeout_s), at_follower=at_follower) < 11


def test_call_of_a_method_with_scalars_needs_few_calls():
    def ask(node):
        names = Names()
        Objects([names]).bind(node)
        return names.echo

    assert calls_for_each(ask, machine=lambda: Objects([Names()])) < 16


@pytest.mark.parametrize(("read", "calls_max"), [(Leased(), 20), (Stale(60), 31)])
def test_calls_of_reads_that_do_not_take_the_fast_path(read, calls_max):
    assert calls_for_each(sending(Frozen, read=read)) < calls_max


def test_calls_of_a_query_do_not_grow_with_its_list_of_keys():
    """This is the advice of the guide's page on faster reads."""
    one, hundred = (calls_for_each(sending(Many), [["key"] * count] * 50) for count in (1, 100))
    assert hundred < one + 2
    assert hundred < 30
