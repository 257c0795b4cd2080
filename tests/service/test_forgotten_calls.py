"""A call without `await` or `.wait` is never lost silently. The cases are all public methods of all objects."""

import asyncio
import gc
import inspect
import warnings
from contextlib import asynccontextmanager, suppress
from types import SimpleNamespace

import pytest

from support.waiting import HANG_S, run
from tests.aio.test_calls import (
    COMMANDS,
    ITERATORS,
    OTHERS,
    QUERIES,
    WAITING,
    all_objects,
    method_of,
    running,
)
from totora import ConfigurationError, Service, Settings, Transactional, command, query
from totora.objects import Once, Queue


async def job(run): ...


CALLS = {
    **COMMANDS,
    **QUERIES,
    **WAITING,
    "Marker.mark": (),
    "Mirror.refresh": (),
    "Once.run": (job,),
}
IMMEDIATE = {
    *ITERATORS,
    *("Dict.watch", "Election.observe", "Etcd.listen", "Etcd.watch"),
    *("Held.check", "Held.end", "Held.lose", "Held.renewed"),
    *("Locks.election", "Locks.lock", "Locks.semaphore"),
    *("Dict.mirror", "Mirror.copy", "Mirror.items", "Mirror.values", "Once.wait"),
}
"""They return their result, or an iterator."""

entrances = pytest.mark.parametrize("entrance", ["node", "client", "service"])


def test_every_public_method_has_a_case():
    """`test_tables_list_every_public_method` compares the imported tables with the classes."""
    assert CALLS.keys() | IMMEDIATE >= OTHERS


@asynccontextmanager
async def opened(entrance):
    if entrance != "service":
        async with running(entrance) as objects:
            yield objects
        return
    objects = all_objects()
    del objects["Etcd"]
    with Service(*objects.values(), settings=Settings(request_timeout_s=HANG_S)).testing():
        yield objects


async def cases(objects):
    for name, arguments in CALLS.items():
        if name == "Once.run":
            method = Once("a", per_s=60, locks=objects["Locks"], records=objects["Dict"]).run
        elif name == "Mirror.refresh":
            method = objects["Dict"].mirror().refresh
        elif name.startswith("Etcd") and "Etcd" not in objects:
            continue
        else:
            method = await method_of(objects, name)
        yield name, method, arguments


def as_statement(method, arguments):
    method(*arguments)


def as_callback(method, arguments):
    return method(*arguments)


def as_condition(method, arguments):
    result = method(*arguments)
    try:
        return bool(result)
    finally:
        result.close()


@entrances
@pytest.mark.parametrize("slip", [as_statement, as_condition])
def test_call_in_synchronous_code_raises(entrance, slip):
    async def scenario():
        silent = []
        async with opened(entrance) as objects:
            async for name, method, arguments in cases(objects):
                (error,) = await asyncio.gather(
                    asyncio.to_thread(slip, method, arguments), return_exceptions=True
                )
                if not (isinstance(error, ConfigurationError) and ".wait(" in str(error)):
                    silent.append(name)
        assert not silent

    run(scenario())


@entrances
def test_pending_result_is_no_condition(entrance):
    async def scenario():
        silent = []
        async with opened(entrance) as objects:
            async for name, method, arguments in cases(objects):
                result = method(*arguments)
                with suppress(ConfigurationError):
                    bool(result)
                    silent.append(name)
                task = asyncio.ensure_future(result)
                assert repr(task)
                if name in WAITING:
                    task.cancel()
                await asyncio.gather(task, return_exceptions=True)
        assert not silent

    run(scenario())


@entrances
@pytest.mark.filterwarnings("ignore:.* was neither awaited nor waited for")
def test_each_dropped_call_raises_or_is_logged(entrance, caplog):
    """A callback, as for Django's `on_commit`, may also return its coroutine to an event loop. So the call cannot raise."""

    def drop(method, arguments):
        with warnings.catch_warnings():
            warnings.simplefilter("ignore", RuntimeWarning)
            as_callback(method, arguments)

    async def scenario():
        silent = []
        async with opened(entrance) as objects:
            async for name, method, arguments in cases(objects):
                caplog.clear()
                with suppress(ConfigurationError):
                    for _ in range(2):
                        await asyncio.to_thread(drop, method, arguments)
                    if caplog.text.count(f"{name} was neither awaited nor waited for") != 2:
                        silent.append(name)
        assert not silent

    run(scenario())


@entrances
@pytest.mark.filterwarnings("ignore:.* was neither awaited nor waited for")
def test_refused_job_without_await_is_logged(entrance, caplog):
    async def scenario():
        async with opened(entrance) as objects:
            objects["Queue"].put(7)
            gc.collect(0)
            assert "Queue.put was neither awaited nor waited for" in caplog.text

    run(scenario())


def test_synchronous_code_can_pass_a_call_to_an_event_loop(caplog):
    jobs = Queue(str)
    with Service(jobs).testing():
        assert asyncio.run(jobs.put("a")) == 1
        later = jobs.put("b")
        assert asyncio.run(later) == 2
        jobs.put("closed").close()
        assert jobs.count.wait().waiting == 2
    assert "neither awaited" not in caplog.text


def test_function_in_c_can_collect_calls():
    async def gathered(calls):
        return await asyncio.gather(*calls)

    jobs = Queue(int)
    with Service(jobs).testing():
        pending = []
        pending.extend(map(jobs.put, [1, 2]))
        (pending if jobs else jobs).extend(map(jobs.put, [3]))
        getattr(pending, "extend")(map(jobs.put, [4]))  # noqa: B009
        assert sorted(asyncio.run(gathered(pending))) == [1, 2, 3, 4]


@pytest.mark.parametrize(
    "statement", ["jobs.put(1)", "jobs.put(value=int('1'))", "app.jobs.put(*[1])", "put = jobs.put; put(1)"]
)
@pytest.mark.parametrize("program", ["{}", "def slip():\n    {}\nslip()"])
def test_statement_raises(statement, program):
    jobs = Queue(int)
    with Service(jobs).testing(), pytest.raises(ConfigurationError, match="would do nothing"):
        exec(program.format(statement), {"jobs": jobs, "app": SimpleNamespace(jobs=jobs)})  # noqa: S102


@pytest.mark.parametrize("is_kept", [True, False])
def test_dropped_call_fails_a_test(is_kept):
    jobs = Queue(int)
    kept = []

    def slip():
        with Service(jobs).testing():
            job_id = jobs.put(7)
            if is_kept:
                kept.append(job_id)
            else:
                job_id.coroutine.close()  # Python's own warning is not the subject.
                del job_id

    with pytest.raises(RuntimeWarning, match=r"test_forgotten_calls.py:\d+: Queue.put was neither awaited"):
        slip()
    for call in kept:
        call.close()


def test_run_as_a_statement_raises():
    jobs = Queue(int)
    with Service(jobs).testing():
        with pytest.raises(ConfigurationError, match=r"put\.run would do nothing"):
            jobs.put.run(1)
        assert inspect.iscoroutinefunction(jobs.put.run)
        assert asyncio.run(jobs.put.run(1)) == 1


def test_pending_result_warns_of_a_comparison_but_stays_in_collections():
    async def scenario():
        async with opened("node") as objects:
            async for name, method, arguments in cases(objects):
                if name in WAITING:
                    continue
                result = method(*arguments)
                with pytest.warns(RuntimeWarning, match="compared"):
                    _ = result != "blocked"
                with pytest.warns(RuntimeWarning, match="compared"):
                    _ = result == 0
                mixed = ["a", None, 0, result]
                mixed.remove(result)
                assert result not in mixed
                assert result in {result, "a"}
                await asyncio.gather(result, return_exceptions=True)

    run(scenario())


def test_once_is_still_a_coroutine_function():
    objects = all_objects()
    once = Once("a", per_s=60, locks=objects["Locks"], records=objects["Dict"])
    assert inspect.iscoroutinefunction(once.run)
    assert list(inspect.signature(once.run).parameters) == ["job", "timeout_s"]


def test_repeated_query_of_a_service_is_no_condition():
    """After a few calls, the caller does its own I/O, which creates the future in another place."""

    class Door(Transactional):
        is_open: bool

        @command
        def open(self) -> None: ...

        @query
        def opened(self) -> bool:
            return self.is_open

    async def scenario():
        with Service(door := Door()).testing():
            for _ in range(30):
                with pytest.raises(ConfigurationError, match="await"):
                    bool(result := door.opened())
                assert await result is False

    run(scenario())
