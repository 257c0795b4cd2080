"""A call or a timer that ends the process of the leader is not executed without a limit."""

import asyncio
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

import pytest

from support.ports import free_addresses
from support.processes import Processes
from support.waiting import HANG_S, eventually_in_thread
from tests.classes.effects.fatal import Fatal
from tests.classes.effects.ledger import Ledgers
from tests.classes.effects.mill import run, work
from totora import Client, CommandInterrupted, ConfigurationError, OutcomeUnknown, Settings
from totora.raft.system.crash_note import FileNote
from totora.state.supervision.attempts import CALLS_MAX, ENDS_MAX, SHORT_NOTED_MAX, Attempts
from totora.types import format_address


def test_call_is_refused_after_its_process_has_ended_twice(tmp_path):
    def start():
        return Attempts(FileNote(str(tmp_path)), lambda _, event, call: logged.append(call))

    logged = []
    start().begin((1, 1), "A.once")
    for _ in range(ENDS_MAX):
        start().begin((1, 2), "A.twice")
    attempts = start()
    with pytest.raises(CommandInterrupted, match=r"A\.twice"):
        attempts.begin((1, 2), "A.twice")
    attempts.begin((1, 1), "A.once")
    attempts.end()
    start().begin((1, 1), "A.once")
    assert logged == ["A.once", "A.twice", "A.twice"]
    for number in range(1, CALLS_MAX + 1):
        start().begin((2, number), "A.other")
    start().begin((1, 2), "A.twice")


@pytest.mark.parametrize(
    ("end", "is_counted"),
    [
        (lambda _: None, True),
        (lambda attempts: attempts.stop(MemoryError()), True),
        (lambda attempts: attempts.stop(None), False),
        (lambda attempts: attempts.committed(1), False),
    ],
)
def test_largest_call_is_noted_until_it_is_committed(tmp_path, end, is_counted):
    attempts, logged = Attempts(FileNote(str(tmp_path)), print), []
    for size_bytes in 1, 100, 2:
        attempts.begin((1, size_bytes), f"A.write_{size_bytes}")
        attempts.executed(size_bytes)
    end(attempts)
    Attempts(FileNote(str(tmp_path)), lambda _, event, call: logged.append(call))
    assert logged == ["A.write_100"] * is_counted


def test_migration_fails_after_two_ends_until_an_operator_repeats_it(tmp_path):
    def migrate():
        Attempts(FileNote(str(tmp_path)), lambda *_, call: None).begin_migrations(7, 2)

    for _ in range(2):
        for _ in range(ENDS_MAX):
            migrate()
        with pytest.raises(ConfigurationError, match="migrations to version 2"):
            migrate()


def test_short_commands_soon_need_no_write_and_a_full_disk_stops_none(tmp_path, monkeypatch):
    def full(*_):
        writes.append(number)
        raise OSError

    attempts, writes = Attempts(FileNote(str(tmp_path)), print), []
    monkeypatch.setattr("os.pwrite", full)
    for number in range(1, 2 * SHORT_NOTED_MAX):
        attempts.begin((1, number), "A.add", is_short=True)
        attempts.executed(1)
        attempts.committed(number)
    assert max(writes) == SHORT_NOTED_MAX + 1


@pytest.mark.parametrize("is_committed", [False, True])
@pytest.mark.parametrize("others", [0, SHORT_NOTED_MAX - 1, SHORT_NOTED_MAX, 3 * SHORT_NOTED_MAX])
def test_short_command_is_found_behind_any_number_of_others(tmp_path, others, is_committed):
    def lead():
        attempts = Attempts(FileNote(str(tmp_path)), lambda *_, call: None)
        for number in range(1, others + 1):
            attempts.begin((1, number), "A.add", is_short=True)
            attempts.executed(1)
            if is_committed:
                attempts.committed(number)
        attempts.begin((2, 1), "A.end", is_short=True)

    for _ in range(ENDS_MAX + (others >= SHORT_NOTED_MAX)):
        lead()
    with pytest.raises(CommandInterrupted, match=r"A\.end"):
        lead()


@pytest.mark.slow
@pytest.mark.parametrize("next_ms", [0, 900])
def test_call_is_counted_if_the_disk_refuses_its_effects(tmp_path, monkeypatch, next_ms):
    note, logged = FileNote(str(tmp_path)), []
    monkeypatch.setattr("totora.state.supervision.supervisor.Attempts", lambda _, log: Attempts(note, log))

    async def scenario(world, app):
        calls = [work(app, 10**15, 300, 1)]
        await world.sleep(0.2)
        noted = bytes(note.open(1_024))
        calls.append(work(app, 1, next_ms, 1))
        world.leader().fail_next("pwrite")
        await asyncio.gather(*calls, return_exceptions=True)
        assert bytes(note.open(1_024)) == noted

    run(scenario, size=1)
    Attempts(note, lambda _, event, call: logged.append(call))
    assert logged == ["Mill.work"]


def test_node_works_without_its_note(tmp_path):
    Attempts(FileNote(str(tmp_path / "missing")), print).begin((1, 1), "A.once")
    assert list(tmp_path.iterdir()) == []


@pytest.mark.slow
@pytest.mark.parametrize(("size", "by_timer"), [(1, False), (3, True)])
def test_command_that_ends_the_process_fails_at_last(size, by_timer, tmp_path):
    nodes, fatal, starts = free_addresses(size), Fatal(), []
    listed = ",".join(f"{id}={format_address(address)}" for id, address in nodes.items())

    def start(id):
        run = [
            "-m",
            "totora.cli",
            "run",
            "tests.classes.effects.fatal:service",
            f"--nodes={listed}",
            f"--id={id}",
        ]
        starts.append((id, processes.start(id, [sys.executable, *run, f"--data={tmp_path / str(id)}"])))

    def work():
        if by_timer:
            with suppress(OutcomeUnknown):
                fatal.end_soon.wait()
            return eventually_in_thread("the next timer runs", fatal.get.wait)
        with pytest.raises(CommandInterrupted, match=r"Fatal\.end"):
            fatal.end.wait()
        fatal.add.wait()
        return fatal.get.wait()

    def restart_until_done():
        for id, process in dict(starts).items():
            if process.poll() is not None:
                start(id)
        return done.done()

    settings = Settings(request_timeout_s=HANG_S)
    with (
        Processes(tmp_path) as processes,
        ThreadPoolExecutor(1) as thread,
        Client(nodes, objects=[fatal], settings=settings),
    ):
        for id in nodes:
            start(id)
        done = thread.submit(work)
        eventually_in_thread("the work is done", restart_until_done)
        assert done.result() == 1
    assert ENDS_MAX <= len(starts) - size <= ENDS_MAX * size


@pytest.mark.slow
@pytest.mark.parametrize("order", [1, -1])
def test_leader_that_stops_prefers_the_member_that_started_last(order):
    async def scenario(cluster):
        leader = cluster.leader
        for last in [id for id in cluster.hosts if id != leader][::order]:
            await cluster.hosts[last].stop()
            await cluster.start(last)
            await cluster.ledger(last).pay(1)
        await cluster.hosts[leader].stop()
        await cluster.world.elected()
        assert cluster.leader == last

    Ledgers().run(scenario)
