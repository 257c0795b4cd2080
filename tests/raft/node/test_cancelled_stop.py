"""A cancellation does not skip the clean stop of a node, and a stuck stop does not keep its program alive."""

import asyncio

import anyio
import pytest
import uvloop

from support.ports import free_addresses
from support.waiting import HANG_S
from tests.machinery import probe
from totora import Node
from totora.raft.node import stopping
from totora.sim import World
from totora.state.replica.replica import Replica


class Total:
    value = 0

    def apply(self, amount: int) -> None:
        self.value += amount

    def query(self, _: None) -> int:
        return self.value

    def snapshot(self):
        return iter([b"%d" % self.value])

    def restore(self, parts):
        self.value = int(b"".join(parts))


async def cancel_a_scope(serve, ready):
    async with anyio.create_task_group() as group:
        group.start_soon(serve)
        await ready.wait()
        group.cancel_scope.cancel()


async def leave_a_task(serve, ready):
    task = asyncio.create_task(serve())
    await ready.wait()
    return task


async def cancel_without_waiting(serve, ready):
    (await leave_a_task(serve, ready)).cancel()


async def leave_a_task_group(serve, ready):
    """The stop begins only after `asyncio.run` has listed the tasks that it will wait for."""
    await leave_a_task(lambda: cancel_a_scope(serve, asyncio.Event()), ready)


@pytest.mark.slow
@pytest.mark.parametrize(
    "new_loop", [asyncio.new_event_loop, uvloop.new_event_loop], ids=["asyncio", "uvloop"]
)
@pytest.mark.parametrize("machine", [Total, None])
@pytest.mark.parametrize("end", [cancel_a_scope, leave_a_task, cancel_without_waiting, leave_a_task_group])
def test_program_that_ends_by_cancellation_stops_its_node_cleanly(
    end, machine, new_loop, tmp_path, monkeypatch, caplog
):
    monkeypatch.setattr(stopping, "GRACE_S", HANG_S)
    caplog.set_level("INFO", "totora")
    nodes, ready = free_addresses(1), asyncio.Event()

    def new_node():
        return Node(1, nodes, entry_type=int, machine=machine and machine(), data_dir=tmp_path)

    async def serve():
        async with new_node() as node:
            await (node.apply if machine else node.propose)(5, timeout_s=HANG_S)
            ready.set()
            await anyio.sleep_forever()

    with asyncio.Runner(loop_factory=new_loop) as runner:
        runner.run(end(serve, ready))
    assert caplog.records[-1].event == "stopped"
    assert any(tmp_path.rglob("*.checkpoint")) == bool(machine)
    with new_node():
        pass  # The directory and the port are free.


@pytest.mark.filterwarnings("error")
def test_generator_that_the_loop_closes_stops_its_node_cleanly(tmp_path):
    async def provide():
        async with Node(1, free_addresses(1), machine=Total(), data_dir=tmp_path) as node:
            yield node

    async def use(provider):
        await (await anext(provider)).apply(5, timeout_s=HANG_S)

    provider = provide()
    asyncio.run(use(provider))
    assert any(tmp_path.rglob("*.checkpoint"))


@pytest.mark.parametrize("end", [cancel_a_scope, leave_a_task_group])
def test_stuck_stop_lets_the_program_end(end, monkeypatch):
    monkeypatch.setattr(stopping, "GRACE_S", 0.01)
    ready, stops = asyncio.Event(), []

    async def serve():
        try:
            ready.set()
            await anyio.sleep_forever()
        finally:
            stops.append(stopping.start_stop(lambda: asyncio.sleep(HANG_S)))

    asyncio.run(end(serve, ready))
    assert stops[0].cancelled()


@pytest.mark.slow
@pytest.mark.parametrize("step", ["drain", "save"])
@pytest.mark.parametrize(("is_cancelled", "duration_s"), [(False, 12), (True, 6)])
def test_only_a_cancellation_of_the_stop_itself_shortens_it(step, is_cancelled, duration_s, monkeypatch):
    """One step of the stop takes 12 s, and its caller gives up after 1 s."""
    monkeypatch.setattr(Replica, step, lambda *_: asyncio.sleep(12))

    async def scenario(world):
        node = await world.hosts[1].start()
        began_s, others = world.loop.time(), asyncio.all_tasks()
        with pytest.raises(TimeoutError):
            async with asyncio.timeout(1):
                await node.stop()
        assert world.loop.time() - began_s == pytest.approx(1)
        (stop,) = asyncio.all_tasks() - others
        if is_cancelled:
            stop.cancel()
        await node.stopped()
        assert world.loop.time() - began_s == pytest.approx(duration_s, abs=0.1)
        assert not world.hosts[1].up

    World(1, size=1, machine=Total).run(scenario)


def test_cancelled_read_does_not_end_the_stop():
    async def scenario(world):
        node = await world.hosts[1].start()
        await node.apply(5)
        others = asyncio.all_tasks()
        probe.runtime(node)._reader._begin(asyncio.sleep(100))
        (read,) = asyncio.all_tasks() - others
        world.loop.call_later(1, read.cancel)
        await node.stop()
        assert any(name.endswith(".checkpoint") for name in world.hosts[1].disk.names)

    World(1, size=1, machine=Total).run(scenario)
