"""Tests that everything in `totora.objects` works from threads, at a node and at a client."""

import asyncio
import copy
import inspect
from collections.abc import Generator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, suppress

import pytest

from support.ports import free_addresses
from support.waiting import eventually_in_thread, run
from tests.machinery.nodes import QUICK
from totora import Client, ConfigurationError, DecodeFailed, LeaseLost, Node, NotYet
from totora.classes.declaring.listing import Handle
from totora.objects import Barriers, Change, Counter, Dict, Held, Jobs, Locks, Queue, Set


@contextmanager
def shared(here: Handle, there: Handle) -> Generator[None]:
    """Run a node with the first object and a client with the second one."""
    nodes = free_addresses(1)
    with (
        Node(1, nodes, objects=[here], settings=QUICK, data_dir=":memory:"),
        Client(nodes, objects=[there], settings=QUICK),
    ):
        yield


@pytest.mark.slow
def test_threads_use_a_dictionary() -> None:
    here, there = Dict(float), Dict(float)
    with shared(here, there):
        assert [here.put.wait("pear", 0.5), there.put.wait("plum", 0.25, ttl_s=60)] == [1, 2]
        assert [there.get.wait("pear"), here.get.wait(key="fig")] == [0.5, None]
        assert there.swap.wait("pear", 0.5, 0.75)
        for prices in (here, there):
            assert dict(prices.items()) == {"pear": 0.75, "plum": 0.25}
            assert list(prices.items("q")) == []
            changes = prices.watch(revision=1)
            assert [next(changes), next(changes)] == [Change(2, "plum", 0.25), Change(3, "pear", 0.75)]


@pytest.mark.slow
def test_threads_use_a_set_and_a_barrier() -> None:
    here, there = Set(str), Set(str)
    with shared(here, there):
        assert [here.add.wait("ann"), there.add.wait("ann"), there.has.wait("ann")] == [True, False, True]
        assert there.all.wait() == ["ann"]
    ours, theirs = Barriers(), Barriers()
    with shared(ours, theirs), ThreadPoolExecutor(1) as pool:
        other = pool.submit(theirs.wait.wait, "all here", 2)
        ours.wait.wait("all here", 2)
        assert other.result() is None


@pytest.mark.slow
def test_lock_excludes_other_threads() -> None:
    """Several threads use the same handle, and another process competes for the lock."""
    here, there = Locks(), Locks()
    inside: list[int] = []

    def work(locks: Locks) -> None:
        with shared_locks[locks] as held:
            inside.append(held.token)
            held.check()
            assert inside == [held.token]
            inside.clear()

    shared_locks = {locks: locks.lock("report") for locks in (here, there)}
    with shared(here, there), ThreadPoolExecutor(4) as pool:
        list(pool.map(work, [here, there] * 4))
        with pytest.raises(KeyError), here.lock("report"):
            raise KeyError("an error releases it, too")
        with there.lock("report").acquire.wait(timeout_s=30), pytest.raises(NotYet):
            here.lock("report").acquire.wait(timeout_s=2)
        eventually_in_thread("nobody has it", lambda: not here.machine.rooms)


def test_lock_that_a_fixture_enters_in_another_thread_is_released() -> None:
    locks = Locks()
    with Node(1, free_addresses(1), objects=[locks], settings=QUICK, data_dir=":memory:"):
        with ThreadPoolExecutor(1) as pool:
            stack = pool.submit(
                lambda: (stack := ExitStack(), stack.enter_context(locks.lock("x")))
            ).result()[0]
        assert locks.lock("x").holders.wait()
        stack.close()
        assert locks.lock("x").holders.wait() == []


@pytest.mark.slow
def test_thread_learns_that_its_lock_is_lost() -> None:
    """A thread cannot be cancelled. Instead, the next check and the end of the block raise an error."""
    locks = Locks()
    steps: list[str] = []

    def work(error: Exception | None) -> None:
        with locks.lock("x", ttl_s=3) as held:
            locks.machine.leases.end.wait(held.token)  # The cluster ends the lease of a silent process.
            held.ended.wait()
            with pytest.raises(LeaseLost, match="lock 'x' was lost: this process did not reach"):
                held.check()
            steps.append("end")
            if error is not None:
                raise error

    with Node(1, free_addresses(1), objects=[locks], settings=QUICK, data_dir=":memory:"):
        with pytest.raises(LeaseLost, match="lock 'x' was lost"):
            work(None)
        with pytest.raises(ZeroDivisionError):
            work(ZeroDivisionError("an error of the block itself is not replaced"))
    assert steps == ["end", "end"]


@pytest.mark.slow
def test_block_exit_after_stop_reports_lock_loss() -> None:
    locks = Locks()
    with Node(1, free_addresses(1), objects=[locks], settings=QUICK, data_dir=":memory:"):
        safe, short = locks.lock("x", ttl_s=1e6).acquire.wait(), locks.lock("y", ttl_s=3).acquire.wait()
        blocks = ExitStack(), ExitStack()
        for block, held in zip(blocks, (safe, short), strict=True):
            block.enter_context(held)
    assert safe.is_held
    blocks[0].close()
    eventually_in_thread("nobody renews it", lambda: not short.is_held)
    with pytest.raises(LeaseLost):
        blocks[1].close()


@pytest.mark.slow
def test_threads_process_jobs() -> None:
    """A failed job is delivered again. A job that cannot be decoded is set aside."""
    here, there = Queue(str), Queue(str)
    with shared(here, there):
        assert [here.put.wait("a"), here.machine.put.wait(b"\xff"), there.put.wait("b")] == [1, 2, 3]
        with pytest.raises(ZeroDivisionError), here.take.wait(timeout_s=30):
            raise ZeroDivisionError
        done: list[tuple[str, int]] = []
        for task in there:
            with suppress(DecodeFailed), task:
                done.append((task.value, task.deliveries))
            if len(done) == 2:
                break
        assert done == [("a", 2), ("b", 1)]
        assert [letter.encoded for letter in here.dead_letters] == [b"\xff"]
        assert there.dead_letters.remove.wait(2)
        assert here.count.wait() == Jobs(waiting=0, taken=0)


def test_missing_wait_in_thread_gives_hint() -> None:
    counter = Counter()
    with Node(1, free_addresses(1), objects=[counter], settings=QUICK, data_dir=":memory:") as node:
        for ask in (counter.add, counter.get, node.snapshot):
            with pytest.raises(ConfigurationError, match=r"no event loop runs in this thread: .*\.wait\("):
                ask()
        assert counter.add.wait() == 1


def test_blocking_call_on_event_loop_gives_hint() -> None:
    async def scenario() -> None:
        store, locks = Dict(str), Locks()
        async with Node(1, free_addresses(1), objects=[store, locks], settings=QUICK, data_dir=":memory:"):
            with pytest.raises(ConfigurationError, match="use await"):
                store.get.wait("x")
            with pytest.raises(ConfigurationError, match="`async for`"):
                list(store.items())
            with pytest.raises(ConfigurationError, match="`async with`"), locks.lock("x"):
                pass
            held = await locks.lock("x").acquire()
            begun: list[Held] = []
            with pytest.raises(ConfigurationError, match="`async with`"), held:
                begun.append(held)
            assert begun == [], "the block could not end"

    run(scenario())


def test_handle_methods_support_introspection() -> None:
    """Frameworks, editors and tests inspect these attributes, and subclasses call `super()`."""

    class Loud(Dict[str]):
        async def get(self, key: str) -> str | None:  # type: ignore[override]
            found = await super().get(key)
            return None if found is None else found.upper()

    store = Loud(str)
    assert str(inspect.signature(store.versioned)).startswith("(key: ")
    assert inspect.getdoc(store.versioned) == inspect.getdoc(Dict.versioned)
    assert store.versioned.__name__ == "versioned"
    assert inspect.iscoroutinefunction(store.versioned)
    assert not inspect.iscoroutinefunction(store.put)
    assert store.put == store.put != store.delete
    assert copy.copy(store.put) == store.put
    assert len({store.put, store.put}) == 1
    assert copy.deepcopy(store).put != store.put

    async def scenario() -> None:
        async with (
            Node(1, free_addresses(1), objects=[store], settings=QUICK, data_dir=":memory:"),
            asyncio.TaskGroup() as tasks,
        ):
            put = tasks.create_task(store.put.run("x", "quiet"))
            assert await put == 1
            assert await Dict.get(store, "x") == "quiet"
            assert await store.get("x") == "QUIET"

    run(scenario())
