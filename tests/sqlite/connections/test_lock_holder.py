"""An operator can find the holder of the write lock, and terminate exactly that one."""

import asyncio
import sqlite3

import pytest

from tests.machinery import probe
from tests.sqlite.connections.play import append, appending, begin, numbers, play
from totora import Overloaded
from totora.raft.client import leader_requests
from totora.sim.sqlite_connections import APPEND, execute
from totora.sqlite.connections.leader import turns
from totora.sqlite.methods import write_lock
from totora.sqlite.methods.holds import Holds

pytestmark = pytest.mark.slow

TERMINATED = "^the transaction has had no effect: it was terminated by ann$"


async def terminate(world, id, user="ann"):
    ports = world.client_ports(world.fork())
    nodes = {each: world.addresses[each] for each in world.nodes}
    return await leader_requests.terminate(ports, nodes, ports.clock.now_ns() + 10 * 10**9, id, user)


def holder_at(host):
    return host.running.status().lock_holder


def faults_at(host):
    return [each for each in host.running.status().faults if "write lock" in each]


async def keep_busy(world, transaction, seconds):
    for _ in range(round(2 * seconds)):
        await execute(transaction, "SELECT 'secret', ? -- secret", "secret")
        await world.sleep(0.5)


def logged(world, event):
    return [
        fields for host in world.hosts.values() for fields in host.running.events() if fields.event == event
    ]


def test_status_log_and_errors_name_a_holder_that_keeps_writers_waiting():
    @play()
    async def _(world, client, leader, follower):
        assert holder_at(leader) is None
        job = await appending(await client(leader.id), 1)
        await keep_busy(world, job, 5)
        holder = holder_at(leader)
        assert (holder.name, holder.statement) == ("a transaction", "SELECT ?, ?")
        assert holder.duration_s == pytest.approx(5, abs=0.3)
        assert holder_at(follower) is None
        # A long transaction is no fault while it delays nobody.
        assert not faults_at(leader)

        busy = world.task(keep_busy(world, job, 12))
        named = f"a transaction of {holder.client} has held the write lock for .* s .ID {holder.id}.$"
        writes = append(follower.machine, 2, timeout_s=3), follower.machine.add(3)
        writers = [asyncio.ensure_future(each) for each in writes]
        await world.sleep(2)
        assert leader.running.status().waiting_writers == 2
        assert "2 writers wait now" in faults_at(leader)[0]
        with pytest.raises(sqlite3.OperationalError, match=f"^database is locked: {named}"):
            await writers[0]
        with pytest.raises(Overloaded, match=named):
            await writers[1]
        await busy
        # The writers have given up, but the operator must still learn why.
        assert leader.running.status().waiting_writers == 0
        (fault,) = faults_at(leader)
        assert "has kept writers waiting" in fault
        assert f"0 writers wait now; `totora terminate {holder.id}`" in fault
        (event,) = logged(world, "write_lock_held")
        assert holder.id in event.fields["why"]
        assert "SELECT" not in fault + event.fields["why"]
        await job.commit()
        await world.sleep(1)
        assert (holder_at(leader), faults_at(leader)) == (None, [])
        (event,) = logged(world, "write_lock_freed")
        assert f"(ID {holder.id}), which has given up the write lock" in event.fields["why"]


def test_log_says_that_a_reported_holder_was_rolled_back_for_being_idle():
    @play()
    async def _(world, client, leader, follower):
        job = await appending(await client(leader.id), 1)
        id = holder_at(leader).id
        writer = world.task(append(follower.machine, 2, timeout_s=10))
        await keep_busy(world, job, 4)
        await writer
        await world.sleep(1)
        held, freed = [each for each in leader.running.events() if each.event.startswith("write_lock")]
        assert f"`totora terminate {id}`" in held.fields["why"]
        assert f"has rolled back a transaction (ID {id}), because it was idle" in freed.fields["why"]


def test_transaction_that_has_ended_before_its_turn_is_not_called_a_method(monkeypatch):
    names, begin_call = [], Holds.begin_call
    monkeypatch.setattr(Holds, "begin_call", lambda *given: names.append(given[2]) or begin_call(*given))

    @play()
    async def _(world, client, leader, follower):
        # No statement arrives for this command, as when its client has given up.
        assert not await follower.machine.transact_sql(b"absent", False)
        await follower.machine.add(3)

    assert set(names) == {"a transaction", "the method Journal.add"}


def test_long_queue_of_short_transactions_is_a_fault():
    @play()
    async def _(world, client, leader, follower):
        async def write(number):
            transaction = await appending(leader.machine, number)
            await world.sleep(1)
            await transaction.commit()

        writers = [world.task(write(number)) for number in range(7)]
        await world.sleep(4.2)
        (fault,) = faults_at(leader)
        assert "has kept a writer waiting" in fault
        values = {
            each.name: each.samples[0].value
            for each in probe.runtime(leader.running).metrics()
            if each.samples
        }
        assert values["totora_longest_write_wait_seconds"] == pytest.approx(4, abs=0.5)
        await asyncio.gather(*writers)
        await world.sleep(1)
        assert not faults_at(leader)
        assert not logged(world, "write_lock_held")


def test_ordinary_writes_make_no_sentence(monkeypatch):
    monkeypatch.delattr(write_lock.WriteLock, "_describe")

    @play()
    async def _(world, client, leader, follower):
        database = await client()
        await asyncio.gather(*(append(database, number) for number in range(5)), database.add(5))
        assert len(await numbers(database)) == 6


@pytest.mark.parametrize("next_step", ["statement", "commit"])
@pytest.mark.parametrize("meanwhile", ["nothing", "transfer", "other transactions"])
@pytest.mark.parametrize("place", ["client", "leader", "follower"])
def test_terminated_transaction_is_rolled_back_and_not_repeated(place, meanwhile, next_step, monkeypatch):
    monkeypatch.setattr(turns, "ENDED_MAX", 2)

    @play()
    async def _(world, client, leader, follower):
        database = {"client": await client(), "leader": leader.machine, "follower": follower.machine}[place]
        # This statement has the same result at any time, so nothing else would keep the client from repeating it.
        job = begin(database)
        await execute(job, "INSERT INTO lines (place, number) VALUES (100, 1)")
        id = holder_at(leader).id
        assert await terminate(world, id) == "terminated"
        assert holder_at(leader) is None
        assert await terminate(world, id, "bob") == "terminated"
        assert len(logged(world, "write_lock_terminated")) == 1
        if meanwhile == "transfer":
            await leader.running.transfer(follower.id)
        for _ in range(3 * (meanwhile == "other transactions")):
            (await appending(leader.machine, 2)).rollback()
        await world.sleep(1)
        with pytest.raises(sqlite3.OperationalError, match=TERMINATED) as raised:
            await (job.commit() if next_step == "commit" else execute(job, "SELECT 1"))
        assert raised.value.sqlite_errorcode != sqlite3.SQLITE_BUSY
        await append(database, 3)
        assert await numbers(database) == [3]


@pytest.mark.parametrize("reads_entry", [True, False], ids=["client knows", "entry is late"])
@pytest.mark.parametrize("delay_ms", [-20, -2, -1, 0, 1, 2, 5, 50, 101, 102, 150])
def test_commit_at_any_moment_agrees_with_the_answer_to_the_operator(delay_ms, reads_entry, monkeypatch):
    if not reads_entry:
        monkeypatch.setattr(
            "totora.sqlite.connections.client.attempt.Attempt.require_not_terminated", lambda _: None
        )

    @play()
    async def _(world, client, leader, follower):
        job = await appending(await client(follower.id), 1)
        id = holder_at(leader).id

        async def commit():
            await world.sleep(0.1 + delay_ms / 1000)
            await job.commit()

        committing = asyncio.ensure_future(commit())
        await world.sleep(0.1)
        outcome = await terminate(world, id)
        if outcome == "committed":
            await committing
        else:
            with pytest.raises(sqlite3.OperationalError, match=TERMINATED):
                await committing
        assert await numbers(leader.machine) == {"committed": [1], "terminated": []}[outcome]
        if abs(delay_ms) >= 20:
            assert outcome == ("committed" if delay_ms < 0 else "terminated")


@pytest.mark.parametrize(
    ("end", "outcome"), [("commit", "committed"), ("rollback", "ended"), ("transfer", "unknown")]
)
def test_late_command_says_what_happened_and_spares_the_next_transaction(end, outcome):
    @play()
    async def _(world, client, leader, follower):
        database = await client()
        first = await appending(database, 1)
        id = holder_at(leader).id
        if end == "commit":
            await first.commit()
        first.rollback()
        if end == "transfer":
            await leader.running.transfer(follower.id)
        second = await appending(database, 2)
        assert holder_at(follower if end == "transfer" else leader).id != id
        assert await terminate(world, id) == outcome
        assert await terminate(world, "999-1") == "unknown"
        await second.commit()
        assert await numbers(database) == [1] * (end == "commit") + [2]


def test_names_and_statements_of_clients_are_escaped_and_shortened():
    @play()
    async def _(world, client, leader, follower):
        probe.runtime(follower.running).requests.process = "web\n\x1b[2J" + "x" * 1000
        job = begin(follower.machine)
        await execute(job, f"{APPEND} RETURNING 1 AS `a\n\x1b[2J\u202e`", 1, None)
        holder = holder_at(leader)
        assert holder.client.startswith(r"web\n\x1b[2Jxxx")
        assert holder.client.endswith(f"x through node {follower.id}")
        assert len(holder.client) < 250
        assert holder.statement.endswith(r"RETURNING ? AS `a\n\x1b[2J\u202e`")
        await terminate(world, holder.id, "ann\n" + "x" * 1000)
        with pytest.raises(sqlite3.OperationalError, match=r"by ann\\nx{196}$"):
            await job.commit()
