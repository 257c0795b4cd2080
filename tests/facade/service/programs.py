"""Programs that fork or patch their process: `python -m tests.facade.service.programs NAME`."""

import asyncio
import atexit
import itertools
import math
import multiprocessing
import os
import signal
import socket
import sys
import threading
from concurrent.futures import ProcessPoolExecutor
from contextlib import suppress
from functools import partial
from importlib import import_module


def new_shop():
    return import_module("tests.facade.service.shop").Shop()  # gevent may have to patch first.


def in_children(*functions):
    children = [multiprocessing.get_context("fork").Process(target=each) for each in functions]
    for child in children:
        child.start()
    for child in children:
        child.join()
        assert child.exitcode == 0


def patch():
    import_module("gevent.monkey").patch_all()


def in_greenlets(shop):
    gevent = import_module("gevent")
    gevent.joinall([gevent.spawn(shop.work, str(n)) for n in range(5)], raise_error=True)
    assert asyncio._get_running_loop() is None, "Django would refuse to use its database"
    with shop.locks.lock("a"), gevent.Timeout(0.01, exception=False):
        shop.locks.lock("a").acquire.wait()
    shop.locks.lock("a").acquire.wait().release.wait()
    shop.check(5)


def leases_of_greenlets(shop):
    """A greenlet owns its leases, as a thread does."""
    gevent, waiting = import_module("gevent"), import_module("support.waiting")
    import_module("totora.objects.holding")._next_renewal_ns = lambda since_ns, _: since_ns + 20_000_000

    def take(name):
        return shop.locks.lock(name, ttl_s=3_600).acquire.wait().token

    alive, _ = take("alive"), gevent.spawn(take, "ended").get()
    waiting.eventually_in_thread("one is left", lambda: list(shop.locks._keeper._held) == [alive])


def fork():
    shop = new_shop()

    def child():
        held.release.wait()  # It belongs to the parent.
        shop.work("child")
        in_children(lambda: shop.work("grandchild"))

    with shop.service.testing():
        with shop.locks.lock("parent") as held:
            in_children(child, lambda: asyncio.run(shop.work_in_task("task")))
            assert shop.locks.lock("parent").holders.wait()
        shop.check(3)


def mirror_in_children():
    """Every first read of a child has the current keys. Only during an outage does it have those of an ancestor."""
    shop, waiting, totora = new_shop(), import_module("support.waiting"), import_module("totora")
    mirror = shop.mirror
    reads = {
        "item": lambda: mirror["ize"] == 2,
        "get": lambda: mirror.get("ize") == 2,
        "in": lambda: "new" in mirror,
        "len": lambda: len(mirror) == 2,
        "copy": lambda: mirror.copy()["ize"] == 2,
    }

    def expect(value):
        assert mirror.copy() == value

    def read_first(name):
        assert reads[name](), name

    def read_age():
        assert mirror.age_s < math.inf
        expect({"ize": 2, "new": 0})

    def change_and_read():
        """This process has not read the mirror, so its children inherit the keys of their grandparent."""
        shop.numbers.put.wait("size", 2)
        shop.numbers.put.wait("snew", 0)
        in_children(read_age, *(partial(read_first, name) for name in reads))
        expect({"ize": 2, "new": 0})
        shop.numbers.delete.wait("snew")
        waiting.eventually_in_thread("the change arrives", lambda: "new" not in mirror)

    def read_without_cluster():
        config = import_module("totora.environment").ClusterConfig(silent)
        shop.service._test = config, *shop.service._test[1:]
        shop.service.settings = totora.Settings(request_timeout_s=0.05)
        expect({"ize": 2})
        assert 0 < mirror.age_s < math.inf
        in_children(partial(expect, {"ize": 2}))

    def read_without_client():
        with suppress(totora.NodeStopped):
            raise AssertionError(f"it has read {own['ize']}")

    with shop.service.testing(), socket.create_server(("127.0.0.1", 0)) as server:
        silent = {1: server.getsockname()}
        shop.numbers.put.wait("size", 1)
        expect({"ize": 1})
        in_children(change_and_read)
        mirror.refresh.wait()
        in_children(read_without_cluster)
        numbers = import_module("totora.objects").Dict(int)
        own = numbers.mirror("s")
        with totora.Client(shop.service._test[0].nodes, objects=[numbers], settings=shop.service.settings):
            assert own["ize"] == 2
            in_children(read_without_client)


def check_that_closing_is_not_deferred():
    """gevent's list of deferred descriptors is shared by all threads, which then get EBADF at random."""
    descriptors = import_module("totora.raft.system.descriptors")
    disk = import_module("totora.raft.system.disk").RealDisk(".")
    import_module("gevent").get_hub()
    before = os.listdir("/dev/fd")
    for use in descriptors.has_spare, descriptors.make_room, disk.sync_dir:
        use()
        assert os.listdir("/dev/fd") == before, use


def gevent():
    patch()
    check_that_closing_is_not_deferred()
    shop = new_shop()
    with shop.service.testing():
        in_greenlets(shop)
        leases_of_greenlets(shop)


def leading_in_greenlets():
    """The node has a real thread, and wakes greenlets of this one. A greenlet that waits lets the others run."""
    patch()
    gevent, totora = import_module("gevent"), import_module("totora")
    import_module("totora.raft.api.flag").SIGNAL_CHECK_S = 3_600  # Only a notice ends a wait.
    nodes = import_module("support.ports").free_addresses(1)
    entered = import_module("gevent.event").Event()

    def job():
        try:
            with node.leading() as lead:
                assert not lead.lost.wait(0.01)
                entered.set()
                assert lead.lost.wait()
        except totora.LeaseLost:
            return "lost"

    with totora.Node(1, nodes, entry_type=str, data_dir=":memory:") as node:
        working = gevent.spawn(job)
        reading = gevent.spawn(lambda: [leader.id for leader in node.leaders()])
        entered.wait()
        node.wait(node.propose, "a")
    assert working.get() == "lost"
    assert 1 in reading.get()


def leading_in_a_child():
    """A forked child would never learn that the leadership has ended."""
    totora, pytest = import_module("totora"), import_module("pytest")
    nodes = import_module("support.ports").free_addresses(1)

    def child():
        assert lead.lost.wait()
        with pytest.raises(totora.LeaseLost):
            lead.check()
        with pytest.raises(totora.NodeStopped, match="forked"), node.leading():
            pass
        with pytest.raises(totora.NodeStopped, match="forked"):
            next(node.leaders())

    with totora.Node(1, nodes, entry_type=str, data_dir=":memory:") as node, node.leading() as lead:
        in_children(child)
        lead.check()


def fork_then_gevent():
    """As `gunicorn --preload -k gevent` does, with the certificates of the environment."""
    shop = new_shop()
    shop.visits.add.wait()
    in_children(lambda: (patch(), in_greenlets(shop)))


def gevent_then_fork():
    patch()
    shop = new_shop()
    shop.visits.add.wait()
    in_children(lambda: in_greenlets(shop))


def exit_while_waiting():
    """Exit from a signal handler while the main thread waits for a lock."""
    shop, waiting = new_shop(), import_module("support.waiting")
    import_module("totora.objects.acquiring").UNDO_NS = round(waiting.HANG_S * 1e9)
    import_module("totora.facade.cleanups").CLEANUP_S = waiting.HANG_S

    def exit_if_waiting(_, frame):
        if shop.locks._keeper._held and frame.f_code.co_name == "wait":
            signal.setitimer(signal.ITIMER_REAL, 0)
            sys.exit()

    signal.signal(signal.SIGALRM, exit_if_waiting)
    signal.setitimer(signal.ITIMER_REAL, 0.05, 0.05)
    shop.locks.lock("a", ttl_s=3_600).acquire.wait()


def _require_one_client(shop, count):
    assert shop.visits.add.wait() == count + 1
    with shop.locks.lock("a"):
        pass
    assert [thread.name for thread in threading.enumerate()].count("totora") == 1


def reentered():
    """Make a call at each step of the service while it opens its client, as a signal handler may."""
    service, objects = import_module("totora").Service, import_module("totora.classes.objects").Objects
    steps_of = [
        each.__code__ for each in (service._connect, service._start_client, objects.__init__, objects.attach)
    ]
    for step in itertools.count():
        shop, seen, steps, results = new_shop(), set(), itertools.count(), []

        def trace(frame, event, _, shop=shop, seen=seen, steps=steps, results=results, step=step):
            is_new = event == "line" and (frame.f_code, frame.f_lineno) not in seen
            seen.add((frame.f_code, frame.f_lineno))
            if is_new and next(steps) == step:
                results.append(shop.visits.add.wait())
            return trace if frame.f_code in steps_of else None

        sys.settrace(trace)
        last = shop.visits.add.wait()
        sys.settrace(None)
        _require_one_client(shop, last)
        shop.service.close()
        if not results:
            assert step > 10
            return
        assert results == [last - 1]


def greenlets_of_one_thread():
    import_module("gevent.monkey").patch_all(thread=False)
    gevent, shop = import_module("gevent"), new_shop()
    calls = gevent.joinall([gevent.spawn(shop.visits.add.wait) for _ in range(3)], raise_error=True)
    assert shop.visits.add.wait() == max(call.value for call in calls) + 1


def after_main_thread():
    """Make first calls from a thread that outlives the main one, and from an exit handler."""
    shop = new_shop()

    def call():
        shop.visits.add.wait()
        shop.service.close()

    threading.Thread(target=lambda: (threading.main_thread().join(), call())).start()
    atexit.register(call)


def configured_nodes():
    """Return the nodes that a service of this process would use, without connecting to them."""
    return import_module("totora.environment").ClusterConfig().completed(os.environ).nodes


def in_child(method, function, *arguments):
    with ProcessPoolExecutor(1, multiprocessing.get_context(method)) as pool:
        return pool.submit(function, *arguments).result()


def children_of_tests():
    """The children and grandchildren of each test get its node, wherever the first child of this process has started."""
    method, first_child = sys.argv[2:]
    service = import_module("totora.sqlite.default").service
    real = configured_nodes()
    if first_child == "before":
        assert in_child(method, configured_nodes) == real
    for _ in range(2):
        with service.testing():
            assert in_child(method, configured_nodes) == configured_nodes() != real
            assert in_child(method, in_child, method, configured_nodes) == configured_nodes()
    assert in_child(method, configured_nodes) == real


def node():
    """Run the node with this ID and directory until the input ends."""
    id, nodes, folder = sys.argv[2:]
    import_module("support.long_timeouts").extend_for_nodes()
    with import_module("totora").Node(int(id), nodes, objects=new_shop().service.objects, data_dir=folder):
        sys.stdin.read()


if __name__ == "__main__":
    globals()[sys.argv[1]]()
