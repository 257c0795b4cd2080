"""A damaged leader harms no good node: it stops serving, and the others continue with their own rows."""

import asyncio
import random
import re
import sqlite3
from contextlib import closing, suppress

import pytest

from tests.machinery import probe
from tests.machinery.marks import marked
from tests.sqlite.files import damage_rows
from totora import RaftError, RepairFailed, Settings, SqliteMachine, Unavailable, command, query
from totora.raft.client.diagnosis import diagnose
from totora.sim import World
from totora.sqlite.schema.own_tables import KEY_TABLES

pytestmark = pytest.mark.slow

TABLES = "CREATE TABLE orders (id INTEGER PRIMARY KEY, name UNIQUE, state); CREATE TABLE notes (text PRIMARY KEY) WITHOUT ROWID"
ROWS = "SELECT * FROM orders UNION ALL SELECT 0, text, 0 FROM notes ORDER BY 1, 2"


class Orders(SqliteMachine):
    tables = TABLES

    @command
    def run(self, statements: list[str]) -> None:
        for each in statements:
            self.db.execute(each)

    @query
    def rows(self) -> list[tuple[int, str, int]]:
        return self.db.execute(ROWS).fetchall()


def order(name):
    """It changes the row that it has added."""
    return [
        f"INSERT INTO orders (name, state) VALUES ('{name}', 0)",
        "UPDATE orders SET state = state + 1 WHERE id = last_insert_rowid()",
    ]


SHIP = ["UPDATE orders SET state = state + 10"]
GOOD = [(1, "ann", 1), (2, "bob", 1)]
SHIPPED = [(1, "ann", 11), (2, "bob", 11)]


def run(scenario, seed=1, size=3):
    World(seed, size=size, joiners=1, machine=Orders, settings=Settings(heartbeat_s=0.4), limit_s=300).run(
        scenario
    )


def members(world):
    return [host for host in world.hosts.values() if host.up]


def problems(world):
    return diagnose({host.id: host.running.status() for host in members(world)})


def advice(world):
    return list(dict.fromkeys(re.findall(r"`totora repair --id (\d)`", " ".join(problems(world)))))


def listed(world, event):
    return {index for _, _, name, fields in world.log if name == event for index in fields["indexes"]}


def ranges_to_check(world):
    return {(each["first"], each["last"]) for _, _, name, each in world.log if name == "records_to_check"}


async def with_damaged_leader(world):
    for id in world.nodes:
        await world.hosts[id].start()
    leader = await world.elected()
    for name in "ann", "bob":
        await leader.machine.run(order(name))
    await world.sleep(0.5)
    damage_rows(leader.machine, "DELETE FROM orders WHERE name = 'bob'")
    return leader, *(host for host in members(world) if host is not leader)


async def write_unnoticed(world, leader, *transactions):
    """The followers store these before they halt. Returns their indexes."""
    followers, indexes = [host for host in members(world) if host is not leader], []
    for host in followers:
        host._machine_thread.stall()
    for each in transactions:
        await leader.machine.run(each)
        indexes.append(leader.raft.log.summary.last_user_index)
    for host in followers:
        host._machine_thread.resume()
    return indexes


async def rebuild(host):
    await host.stop()
    host.machine_files.replace({})
    await host.start()


async def require_health(world, rows):
    """A new member and rebuilt ones get the same rows from the log, without a repair."""
    await world.sleep(2)
    for id in re.findall(r"`totora acknowledge --id (\d)`", str(problems(world))):
        assert int(id) not in {fields["node"] for _, _, event, fields in world.log if event == "repaired"}
        probe.replica(world.hosts[int(id)].running).auditor.acknowledge(lambda _: None)
    assert not problems(world)
    leader, repairs = await world.elected(), sum(event == "repaired" for _, _, event, _ in world.log)
    joiner = list(world.hosts.values())[-1]
    joiner.joins = True
    await joiner.start()
    await leader.running.members.add(joiner.id, joiner.address)
    for host in members(world):
        await rebuild(host)
        assert await host.machine.rows() == rows
    await joiner.machine.run(["INSERT INTO notes VALUES ('it works')"])
    await world.sleep(8)
    assert not problems(world)
    assert repairs == sum(event == "repaired" for _, _, event, _ in world.log)
    assert not joiner.running.status().replaced


def test_damaged_leader_answers_nobody_and_does_not_lead_but_votes():
    async def scenario(world):
        damaged, one, other = await with_damaged_leader(world)
        await damaged.machine.run(SHIP)
        await world.until(lambda: "damaged" in str(problems(world)))
        for _ in range(2):
            for call in damaged.machine.rows, lambda: damaged.machine.run(SHIP):
                with pytest.raises(Unavailable, match="damaged"):
                    await call()
            await world.sleep(5)
            assert world.leader() in (one, other)
            assert advice(world) == [str(damaged.id)]
            damaged.kill()
            await damaged.start()
        await world.leader().stop()
        await world.sleep(8)
        assert world.leader() in (one, other)
        assert damaged.raft.log.last_index == world.leader().raft.commit_index

    run(scenario)


@pytest.mark.parametrize("leader_is", ["running", "rebuilt", "away", "away and unaware"])
def test_majority_continues_and_lists_the_records(leader_is):
    async def scenario(world):
        damaged, *good = await with_damaged_leader(world)
        note = "INSERT INTO notes VALUES ('{}')".format
        other_rowid, other_count, failing, _ = await write_unnoticed(
            world, damaged, [note("a"), *order("cid")], SHIP, [note("b"), *order("bob")], [note("c")]
        )
        if leader_is != "away and unaware":
            await world.until(lambda: damaged.running.status().quarantined)
        if leader_is == "rebuilt":
            await rebuild(damaged)
        elif leader_is != "running":
            damaged.kill()
        await world.sleep(5)
        done = await world.hosts[int(advice(world)[0])].running.repair()
        assert (done.undone, done.recounted) == ((other_rowid, failing), ())
        assert other_count not in listed(world, "records_undone") == {other_rowid, failing}
        assert done.majority_copy in world.hosts[done.source].running.status().replaced
        rows = [(0, "c", 0), *SHIPPED]
        assert await good[0].machine.rows() == rows
        if not damaged.up:
            await damaged.start()
            with pytest.raises(RaftError):
                await damaged.machine.rows()
        await world.sleep(1)
        for id in advice(world):
            await world.hosts[int(id)].running.repair()
        await require_health(world, rows)

    run(scenario)


@pytest.mark.parametrize(
    "insert",
    ["INSERT OR IGNORE INTO orders (name) {}", "INSERT INTO orders (name) {} ON CONFLICT DO NOTHING"],
)
def test_record_is_undone_if_only_the_leader_has_chosen_a_rowid(insert):
    async def scenario(world):
        damaged, *_ = await with_damaged_leader(world)
        damage_rows(damaged.machine, "DELETE FROM orders")
        await damaged.machine.run([insert.format("VALUES ('bob')"), order("bob")[1]])
        await world.sleep(8)
        assert all("totora repair" in each for each in problems(world)), "there is no other advice"
        assert len((await damaged.running.repair()).undone) == 1
        assert await damaged.machine.rows() == GOOD

    run(scenario)


def test_repair_names_a_record_that_uses_the_rowid_of_an_undone_one():
    """It has its recorded outcome, so it is kept, although it deletes another row."""

    async def scenario(world):
        damaged, *_ = await with_damaged_leader(world)
        added, used = await write_unnoticed(world, damaged, order("cid"), ["DELETE FROM orders WHERE id = 2"])
        await world.until(lambda: advice(world) == [str(damaged.id)])
        done = await damaged.running.repair()
        await damaged.machine.run(SHIP)
        first, last = done.to_check
        assert done.undone == (first,) == (added,)
        assert used <= last < damaged.raft.log.summary.last_user_index
        assert ranges_to_check(world) == {done.to_check}

    run(scenario)


def test_only_member_continues_after_it_has_rebuilt_its_rows():
    async def scenario(world):
        (host,) = await with_damaged_leader(world)
        (index,) = await write_unnoticed(world, host, SHIP)
        await rebuild(host)
        await world.until(lambda: advice(world))
        assert (await host.running.repair()).recounted == (index,)
        await require_health(world, SHIPPED)

    run(scenario, size=1)


def test_majority_changes_nothing_unless_its_rows_are_kept(monkeypatch):
    async def scenario(world):
        damaged, *good = await with_damaged_leader(world)
        await damaged.machine.run(SHIP)
        await world.until(lambda: advice(world) == [str(damaged.id)])
        with monkeypatch.context() as patch:
            for host in good:
                patch.setattr(probe.replica(host.running).auditor.repair.replaced, "make_room", refuse)
            for host in damaged, *good:
                with pytest.raises(RepairFailed):
                    await host.running.repair()
        assert [damage_rows(host.machine, ROWS) for host in good] == [GOOD] * 2
        await damaged.running.repair()
        await require_health(world, SHIPPED)

    def refuse(done, is_routine):
        done("there is no room")

    run(scenario)


def test_undone_call_can_be_made_again_with_its_key():
    async def scenario(world):
        damaged, *_ = await with_damaged_leader(world)
        await damaged.machine.run.using(key="cid")(order("cid"))
        await world.until(lambda: advice(world) == [str(damaged.id)])
        await damaged.running.repair()
        for _ in range(2):
            await damaged.machine.run.using(key="cid")(order("cid"))
        await require_health(world, [*GOOD, (3, "cid", 1)])

    run(scenario)


def test_leader_that_has_lost_its_keys_stops_no_node():
    async def scenario(world):
        damaged, *_ = await with_damaged_leader(world)
        call = damaged.machine.run.using(key="once")
        await call(["INSERT INTO notes VALUES (random())", "DELETE FROM notes"])
        for table in KEY_TABLES:
            damage_rows(damaged.machine, f'DELETE FROM "{table}"')
        await call(["INSERT INTO notes VALUES ('twice')"])
        await world.until(lambda: advice(world) == [str(damaged.id)])
        assert len((await damaged.running.repair()).undone) == 1
        await require_health(world, GOOD)

    run(scenario)


DAMAGES = (
    "DELETE FROM orders WHERE id = (SELECT max(id) FROM orders)",
    "DELETE FROM orders WHERE id = (SELECT min(id) FROM orders)",
    "DELETE FROM orders",
    "INSERT INTO orders (name) VALUES ('5F3A9C0E71B2D846')",
    "UPDATE orders SET id = id + 1000",
    "UPDATE orders SET name = name || '?'",
)


def random_transaction(rng, number):
    name = rng.choice(("ann", "bob", "cid", "dan", f"new {number}", f"new {number}"))
    reading = (
        order(name),
        SHIP,
        [f"DELETE FROM orders WHERE name = '{name}'"],
        [f"INSERT OR IGNORE INTO orders (name, state) VALUES ('{name}', 5)"],
        [f"INSERT INTO orders (name, state) VALUES ('{name}', 7) ON CONFLICT (name) DO UPDATE SET state = 8"],
    )
    return [f"INSERT INTO notes VALUES ('{number}')", *rng.choice(reading)]


@pytest.mark.parametrize("seed", marked(range(5), release_from=2))
def test_random_damage_of_the_leader_costs_only_the_listed_records(seed):
    """The cluster ends with the rows that SQLite gets from the acknowledged transactions, without the listed ones."""
    rng = random.Random(seed)

    async def disturb(world):
        await world.sleep(rng.random() * rng.choice((0.02, 0.2)))
        host = rng.choice(members(world))
        rng.choice((host.kill, host.lose_power))()
        await host.start()

    async def scenario(world):
        damaged, *others = await with_damaged_leader(world)
        damage_rows(damaged.machine, rng.choice(DAMAGES))
        written = {}
        for host in others:
            host._machine_thread.stall()
        for number in range(rng.randint(1, 12)):
            with suppress(sqlite3.IntegrityError):
                await damaged.machine.run(statements := random_transaction(rng, number))
                written[damaged.raft.log.summary.last_user_index] = statements
        for host in others:
            host._machine_thread.resume()
        await world.sleep(rng.choice((0, 2)))
        if rng.random() < 0.3:
            await rebuild(damaged)
        elif rng.random() < 0.5:
            damaged.kill()
        for attempt in range(6):
            await world.sleep(8)
            disturbing = world.task(disturb(world) if attempt < rng.randrange(3) else world.sleep(0))
            for id in advice(world)[:1]:
                with suppress(RaftError, TimeoutError):  # A killed node never answers.
                    await asyncio.wait_for(world.hosts[int(id)].running.repair(), 10)
            await disturbing
            if not damaged.up and not advice(world):
                await damaged.start()
        undone = listed(world, "records_undone")
        for index in (at for at in written if at >= min(undone, default=at + 1)):
            assert any(first <= index <= last for first, last in ranges_to_check(world))
        with closing(sqlite3.connect(":memory:")) as db:
            db.executescript(TABLES)
            for statements in (
                order("ann"),
                order("bob"),
                *(written[at] for at in written if at not in undone),
            ):
                for each in statements:
                    db.execute(each)
            rows = db.execute(ROWS).fetchall()
        await require_health(world, rows)

    run(scenario, seed, rng.choice((3, 3, 5)))
