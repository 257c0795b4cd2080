"""A plain class becomes transactional in a running cluster, and a table is migrated while nodes crash."""

import random
from collections import Counter
from contextlib import suppress
from dataclasses import replace
from functools import partial

import pytest

from tests.classes.upgrades.deployment import SETTINGS, WINDOW_S, Deployment
from tests.classes.upgrades.edits import method
from tests.classes.upgrades.transactional_edits import FAILING, FIRST, PLAIN, changed, conversion
from totora import ConfigurationError, InvalidRequest, RaftError

pytestmark = pytest.mark.release

OLD = changed(PLAIN, FAILING)
NEW = conversion(OLD)


async def fail(cluster):
    """Send the failing command. Returns whether it has kept its changes, which all nodes must agree on."""
    await cluster.world.elected()
    before = await cluster.view(1)
    with pytest.raises(LookupError):
        await cluster.objects[1][0].fail()
    (after,) = {await cluster.view(id) for id in cluster.hosts}
    return after != before


def run(scenario, **settings):
    cluster = Deployment(settings=replace(SETTINGS, **settings))
    cluster.world.run(lambda world: scenario(cluster))


@pytest.mark.parametrize("order", [(3, 2, 1), (1, 2, 3)])
def test_failed_commands_are_undone_once_all_members_are_converted(order):
    async def scenario(cluster):
        await cluster.start(OLD, 1, 2, 3)
        await cluster.work("Ann")
        for id in order:
            assert await fail(cluster)
            await cluster.work(f"guest {id}")
            await cluster.world.sleep(WINDOW_S)
            assert not any(status.diverged for status in cluster.statuses())
            await cluster.start(NEW, id)
        await cluster.world.sleep(WINDOW_S)
        assert not await fail(cluster)
        acknowledged = await cluster.work("Bob")
        for host in cluster.hosts.values():
            host.kill()
        await cluster.start(NEW, 1, 2, 3)
        await cluster.kept(acknowledged)

    run(scenario)


def test_conversion_can_be_taken_back_until_all_members_have_it():
    async def scenario(cluster):
        await cluster.start(OLD, 1, 2, 3)
        await cluster.work("Ann")
        await cluster.start(NEW, 1, 2)
        assert await fail(cluster)
        for id in (1, 2):
            await cluster.hosts[id].running.snapshot()
        acknowledged = await cluster.work("Bob")
        await cluster.start(OLD, 2, 1)
        await cluster.kept(acknowledged)
        assert await fail(cluster)

        await cluster.start(NEW, 1, 2, 3)
        await cluster.world.sleep(WINDOW_S)
        assert not await fail(cluster)
        with pytest.raises(ConfigurationError, match="version"):
            await cluster.start(OLD, 3)

    run(scenario)


REFUSED = {
    "value": "self.rows[9] = Row(None, 1); del self.rows[1]",
    "value, and an error": "self.rows[9] = Row(None, 1); del self.rows[1]; raise LookupError",
    "shared row": "self.rows[9] = self.rows[2]; del self.rows[1]",
    "shared inner object": "self.pair = (self.rows[1], self.rows.pop(1))",
    "key": "self.rows['9'] = Row('', 1); del self.rows[1]",
    "key, with a handler": "\n        try: self.rows['9'] = Row('', 1)\n        except Exception: pass\n"
    "        del self.rows[1]",
    "equal key": "del self.rows[1.0]",
}
"""Commands that remove the first booking in the plain class, and do something that rows refuse."""


def with_refused(name):
    pair = {"    calls: int\n": "    calls: int\n    pair: tuple[Row, Row] | None = None\n"}
    return changed(PLAIN, pair, method("@command", f"odd(self) -> None: {REFUSED[name]}"))


@pytest.mark.parametrize("name", REFUSED)
def test_converted_majority_stops_instead_of_outvoting_a_write_that_it_refuses(name):
    old = with_refused(name)

    async def scenario(cluster):
        await cluster.start(old, 1, 2, 3)
        await cluster.work("Ann")
        await cluster.start(conversion(old), 2, 3)
        await cluster.world.elected()
        await cluster.view(1)
        for host in (cluster.hosts[2], cluster.hosts[3]):  # After a cancelled fault, a node may stop.
            host.fail_next("sync")
            host.fail_next(None)
        with suppress(LookupError, RaftError):
            await cluster.objects[1][0].odd()
        await cluster.world.sleep(WINDOW_S)
        stopped = [id for id in (2, 3) if not cluster.hosts[id].up]
        assert stopped
        assert not any(status.diverged for status in cluster.statuses())
        causes = [fields["cause"] for _, _, event, fields in cluster.world.log if event == "failed"]
        assert all("Bookings." in each and "start the previous release" in each for each in causes)
        await cluster.start(old, 2, 3)
        await cluster.world.elected()
        assert {"party of Ann" in (await cluster.view(id))[0] for id in cluster.hosts} == {False}

    run(scenario)


def test_refused_value_only_fails_its_command_if_all_members_are_converted():
    old = with_refused("value")

    async def scenario(cluster):
        await cluster.start(old, 1, 2, 3)
        acknowledged = await cluster.work("Ann")
        await cluster.start(conversion(old), 1, 2, 3, hold=True)
        await cluster.world.sleep(WINDOW_S)
        with pytest.raises(InvalidRequest, match="cannot be stored"):
            await cluster.objects[1][0].odd()
        await cluster.kept(acknowledged)

    run(scenario)


ROWS = 2_000
FILLED = changed(
    FIRST,
    method(
        "@command",
        f"fill(self) -> None: self.rows.update((key, Row('', key)) for key in range(1, {ROWS + 1}))",
    ),
)
MIGRATED = changed(
    FILLED,
    method(
        '@migration(2, table="rows")',
        "charge(self, key: int, row: Row) -> None: row.paid += key; spend_command_time()",
    ),
    {"import enum\n": "import enum\nfrom totora.sim.env.gate import spend_command_time\n"},
)
"""A row that is migrated twice, or not at all, has another amount."""


async def snapshot(node):
    with suppress(RaftError):
        await node.snapshot()


@pytest.mark.parametrize("seed", range(6))
def test_each_row_is_migrated_once_despite_crashes_and_snapshots(seed):
    """Every node runs the migration here. `test_leader_migrations` interrupts one that only the leader runs."""

    async def scenario(cluster):
        def count_row(host):
            migrated[host.gate] += 1
            type(host).spend_command_time(host)

        world, rng, migrated = cluster.world, random.Random(seed), Counter()
        await cluster.start(FILLED, 1, 2, 3)
        await world.elected()
        await cluster.objects[1][0].fill()
        for host in cluster.hosts.values():
            host.command_ns = 100_000
            host.spend_command_time = partial(count_row, host)
        await cluster.start(MIGRATED, 1, 2, 3)

        def migrating():
            return [id for id, host in cluster.hosts.items() if host.up and migrated[host.gate] % ROWS]

        for end in (*rng.choices(("kill", "lose_power"), k=3), "stop"):
            ids = await world.until(migrating)
            for host in (cluster.hosts[id] for id in ids):
                host.gate.enter(partial(world.task, snapshot(host.running)))
            await world.sleep(0.02 * rng.random())
            id = rng.choice(ids)
            if end != "stop":
                getattr(cluster.hosts[id], end)()
            await cluster.start(MIGRATED, id)
        await world.sleep(WINDOW_S)
        view, _ = acknowledged = await cluster.view(1)
        assert view.startswith(f"({ {key: ('', key, key) for key in range(1, ROWS + 1)} }")
        await cluster.kept(acknowledged)

    run(scenario, execute_on="all")
