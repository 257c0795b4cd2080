"""A query reads the time, wherever it runs, and changes nothing by that."""

import asyncio
from datetime import UTC, datetime, timedelta

import pytest

from totora import ConfigurationError, Context, Replicated, Service, Settings, Transactional, command, query
from totora.classes.caller.execution import marked
from totora.classes.declaring.replicated import moment_of
from totora.classes.node.user_code.short_code import is_short
from totora.machines import Objects
from totora.rules import Rule
from totora.sim import World

DAY = timedelta(days=1)


class Methods:
    @command
    def stamp(self) -> datetime:
        return Context(self).now

    @command
    def ask(self) -> tuple[datetime, datetime]:
        return self.short.direct(), Context(self).now

    @command
    def misuse_within(self, how: str) -> None:
        self.misuse.direct(how)

    @query
    def short(self) -> datetime:
        return Context(self).now

    @query
    def long(self) -> datetime:
        (now,) = {Context(self).now for _ in range(50)}
        return now

    @query
    def misuse(self, how: str) -> None:
        ctx = Context(self)
        {
            "after": lambda: ctx.after(1, self.stamp),
            "at": lambda: ctx.at(ctx.now, self.stamp),
            "cancel": lambda: ctx.cancel(1),
            "uuid": ctx.uuid,
            "random": lambda: ctx.random,
        }[how]()


class Watch(Methods, Transactional):
    pass


class PlainWatch(Methods, Replicated):
    pass


MISUSES = "after", "at", "cancel", "uuid", "random"


@pytest.mark.slow
@pytest.mark.parametrize(("kind", "options"), [(Watch, {}), (Watch, {"execute_on": "all"}), (PlainWatch, {})])
def test_query_has_the_time_of_commands(kind, options):
    service = Service(watch := kind(), settings=Settings(**options))
    with service.testing():
        before = watch.stamp.wait()
        service.advance(DAY.total_seconds())
        times = [watch.short.wait(), watch.long.wait(), watch.short.wait(), watch.long.wait()]
        within, after = watch.ask.wait()
        assert before + DAY <= times[0] < times[1] < times[2] < times[3] <= within == after
        for how in MISUSES:
            for call in (watch.misuse, watch.misuse_within)[: 2 if kind is Watch else 1]:
                with pytest.raises(ConfigurationError, match="a query can use only `now`"):
                    call.wait(how)


def test_reading_the_time_needs_no_thread():
    objects = Objects([Watch()])
    assert is_short(objects.kind_of_query(Watch.short.messages["Watch.short"]))


def test_unit_test_has_the_same_time_in_queries():
    watch = Watch()
    assert watch.short.direct() == watch.stamp.direct() == datetime(2000, 1, 1, tzinfo=UTC)
    with pytest.raises(ConfigurationError, match="only `now`"):
        watch.misuse.direct("after")


def test_entry_of_earlier_rules_is_still_refused():
    watch = Watch()
    with (
        marked(Rule.QUERY_TIME - 1, moment_of(watch, "a test")),
        pytest.raises(ConfigurationError, match="cannot change"),
    ):
        watch.ask.direct()


@pytest.mark.slow
@pytest.mark.parametrize("error_days", [-1, 1])
def test_all_nodes_follow_the_majority_of_clocks_and_log_nothing(error_days):
    world, watches = World(1), {}

    async def scenario(_):
        for id, host in world.hosts.items():
            watches[id] = Watch()
            machine = Objects([watches[id]])
            world.machine = lambda machine=machine: machine
            machine.bind(await host.start())
        await world.elected()
        for wrong in world.hosts.values():
            wrong.running.clock.wall_offset_ns += error_days * 86_400 * 10**9
            await asyncio.sleep(5)
            stamp = await watches[wrong.id].stamp()
            await asyncio.sleep(5)
            last_index = wrong.running.status().last_index
            for watch in watches.values():
                for read in watch.short, watch.long:
                    assert 4 < (await read() - stamp).total_seconds() < 7
            assert wrong.running.status().last_index == last_index
            wrong.running.clock.wall_offset_ns -= error_days * 86_400 * 10**9
            await asyncio.sleep(5)
        stamp = await watches[1].stamp()
        for host in world.hosts.values():
            host.running.clock.wall_offset_ns -= 86_400 * 10**9
        await asyncio.sleep(5)
        for watch in watches.values():
            assert await watch.short() >= stamp

    world.run(scenario)
