"""A call without `await` or `.wait` is never lost silently. The cases are all public methods of all objects."""

import asyncio
import gc
import inspect
import threading
import warnings
from contextlib import asynccontextmanager, suppress
from datetime import date
from functools import partial
from types import MethodType
from unittest.mock import create_autospec

import pytest

from support.ports import free_addresses
from support.waiting import HANG_S, eventually_in_thread, run
from tests.machinery.nodes import QUICK
from tests.objects.public_methods import (
    COMMANDS,
    ITERATORS,
    OTHERS,
    QUERIES,
    WAITING,
    all_objects,
    method_of,
    running,
)
from totora import (
    Client,
    ConfigurationError,
    Node,
    QueryFailed,
    RaftError,
    Replicated,
    Service,
    Settings,
    Transactional,
    command,
    query,
)
from totora.objects import Dict, Once, Queue
from totora.raft.api.lines import Line
from totora.raft.api.members import Members
from totora.sim import Cluster
from totora.sim.workloads.key_value import Command, KeyValue, Put
from totora.sqlite import SqliteMachine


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


def test_no_method_has_the_name_of_a_function_in_c_that_collects_calls():
    """Otherwise `pending.extend(map(items.extend, ...))` would count as a discarded call."""
    assert not {name.partition(".")[2] for name in CALLS} & {"extend", "extendleft", "update"}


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


@pytest.mark.slow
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
                expected = ConfigurationError | TypeError if slip is as_condition else ConfigurationError
                if not (isinstance(error, expected) and ".wait(" in str(error)):
                    silent.append(name)
        assert not silent

    run(scenario())


@pytest.mark.slow
@entrances
def test_call_is_refused_as_a_condition(entrance):
    async def scenario():
        silent = []
        async with opened(entrance) as objects:
            async for name, method, arguments in cases(objects):
                result = method(*arguments)
                with suppress(TypeError):
                    bool(result)
                    silent.append(name)
                task = asyncio.ensure_future(result)
                assert repr(task)
                if name in WAITING:
                    task.cancel()
                await asyncio.gather(task, return_exceptions=True)
        assert not silent

    run(scenario())


@pytest.mark.slow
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


@pytest.mark.slow
@entrances
@pytest.mark.filterwarnings("ignore:.* was neither awaited nor waited for")
def test_refused_job_without_await_is_logged(entrance, caplog):
    async def scenario():
        async with opened(entrance) as objects:
            objects["Queue"].put(7)
            gc.collect()
            assert "Queue.put was neither awaited nor waited for" in caplog.text

    run(scenario())


@pytest.mark.slow
def test_synchronous_code_can_pass_a_call_to_an_event_loop(caplog):
    jobs = Queue(str)
    with Service(jobs).testing():
        assert asyncio.run(jobs.put("a")) == 1
        later = jobs.put("b")
        assert asyncio.run(later) == 2
        jobs.put("closed").close()
        assert jobs.count.wait().waiting == 2
    assert "neither awaited" not in caplog.text


@pytest.mark.slow
def test_function_in_c_can_collect_calls():
    async def gathered(calls):
        return await asyncio.gather(*calls)

    jobs = Queue(int)
    with Service(jobs).testing():
        pending = []
        pending.extend(map(jobs.put, [1, 2]))
        (pending if jobs else jobs).extend(map(jobs.put, [3]))
        getattr(pending, "extend")(map(jobs.put, [4]))  # noqa: B009
        calls = map(jobs.put, [5])
        extend = pending.extend
        extend(calls)
        {"put": pending}["put"].extend(map(jobs.put, [6] if jobs else []))
        assert sorted(asyncio.run(gathered(pending))) == [1, 2, 3, 4, 5, 6]


FUNCTIONS = [
    "jobs.put",
    "jobs.put.run",
    "jobs.put.using(key=app.name or 'k')",
    "app.jobs.put",
    "app.computed.put",
    "app.send",
    "{'a': jobs}['a'].put",
    "{'a': jobs}['a'].put.run",
    "(lambda: jobs)().put",
    "(jobs if app else None).put",
    "getattr(jobs, 'put')",
    "partial(jobs.put)",
    "put",
]
ARGUMENTS = [
    "1",
    "value=int('1')",
    "*[1], **{}",
    "app.name or 1",
    "1 if app.name else 2",
    "(app.name and 1) if 0 < len(app.name) < 9 else 2, delay_s=app.name or 0",
    "len([each for each in 'ab' if each])",
]
STATEMENTS = [
    "CALL",
    "put = jobs.put; CALL",
    "app and CALL",
    "CALL if app else print()",
    "for _ in 'a': CALL",
]


@pytest.mark.slow
@pytest.mark.parametrize("function", FUNCTIONS)
@pytest.mark.parametrize("program", ["{}", "def slip():\n    {}\n    return app.name, app.name\nslip()"])
def test_statement_raises(function, program):
    jobs = Queue(int)

    class App:
        name = ""
        computed = property(lambda _: jobs)

    app = App()
    app.jobs = jobs
    app.send = jobs.put
    names = {"jobs": jobs, "app": app, "put": jobs.put, "partial": partial}
    with Service(jobs).testing():
        for statement in STATEMENTS:
            for arguments in ARGUMENTS:
                source = program.format(statement.replace("CALL", f"{function}({arguments})"))
                with pytest.raises(ConfigurationError, match="would do nothing"):
                    exec(source, names)  # noqa: S102


@pytest.mark.slow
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


@pytest.mark.slow
def test_run_as_a_statement_raises():
    jobs = Queue(int)
    with Service(jobs).testing():
        with pytest.raises(ConfigurationError, match=r"put\.run would do nothing"):
            jobs.put.run(1)
        assert inspect.iscoroutinefunction(jobs.put.run)
        assert asyncio.run(jobs.put.run(1)) == 1


@pytest.mark.slow
def test_call_is_refused_in_a_comparison_but_stays_in_collections():
    async def scenario():
        async with opened("node") as objects:
            async for name, method, arguments in cases(objects):
                if name in WAITING:
                    continue
                result = method(*arguments)
                for value in "blocked", 0, None, date.min, Line("a record", 1, ""):
                    with pytest.raises(TypeError, match="compared"):
                        _ = result == value
                    with pytest.raises(TypeError, match="compared"):
                        _ = value != result
                assert result != object(), "a sentinel is no result"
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


@pytest.mark.slow
def test_repeated_query_of_a_service_is_refused_as_a_condition():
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
                with pytest.raises(TypeError, match="await"):
                    bool(result := door.opened())
                assert await result is False
                with pytest.raises(TypeError, match="await"):
                    bool(result)

    run(scenario())


@pytest.mark.slow
@pytest.mark.parametrize("earlier_calls", [0, 30], ids=["portal", "own I/O"])
@pytest.mark.parametrize("is_closed_first", [True, False])
def test_error_is_logged_if_the_loop_of_its_caller_has_ended(earlier_calls, is_closed_first, caplog):
    """Under WSGI, each asynchronous view has an event loop of its own."""
    may_fail = threading.Event()

    class Bank(Transactional):
        @command
        def open(self) -> None: ...

        @command
        def pay(self, account: str) -> None:
            may_fail.wait(HANG_S)
            raise KeyError(account)

    async def view():
        for _ in range(earlier_calls):
            await bank.open()
        bank.pay("forgotten")
        bank.pay("cancelled").cancel()

    with Service(bank := Bank()).testing():
        loop = asyncio.new_event_loop()
        loop.run_until_complete(view())
        if is_closed_first:
            loop.close()
        may_fail.set()
        bank.open.wait()
        loop.close()
    gc.collect()
    assert [each.exc_info[1].args for each in caplog.records if each.exc_info] == [("forgotten",)]


@pytest.mark.slow
def test_iterator_is_refused_as_a_condition():
    async def scenario():
        async with opened("node") as objects:
            iterators = [objects["Queue"].dead_letters, objects["Queue"].items(), objects["Dict"].items()]
            for iterator in iterators:
                with pytest.raises(TypeError, match="neither true nor false"):
                    bool(iterator)

    run(scenario())


# -- the methods of nodes and clients


def pending_methods(kind):
    """The names of the public methods that return a coroutine or a future."""
    return [
        name
        for name, member in inspect.getmembers(kind, inspect.isfunction)
        if not name.startswith("_")
        and (inspect.iscoroutinefunction(member) or "Future" in str(member.__annotations__["return"]))
    ]


def node_cases(node, client):
    for owner in node, client, node.members, client.members:
        for name in pending_methods(type(owner)):
            method = getattr(owner, name)
            parameters = inspect.signature(method).parameters.values()
            needed = [each for each in parameters if each.default is each.empty]
            arguments = [1 for each in needed if each.kind not in (each.VAR_POSITIONAL, each.VAR_KEYWORD)]
            yield f"{type(owner).__name__}.{name}", method, arguments


@pytest.fixture
def node_and_client():
    nodes = free_addresses(1)
    with (
        Node(1, nodes, entry_type=int, settings=QUICK, data_dir=":memory:") as node,
        Client(nodes, entry_type=int, settings=QUICK) as client,
    ):
        yield node, client


def test_call_of_a_node_in_synchronous_code_raises(node_and_client):
    silent = []
    for name, method, arguments in node_cases(*node_and_client):
        with suppress(ConfigurationError):
            as_statement(method, arguments)
            silent.append(name)
    assert silent == ["Node.propose", "Client.propose"], "only these send their request"


def test_call_of_a_node_is_refused_as_a_condition():
    async def scenario():
        silent = []
        nodes = free_addresses(1)
        async with (
            Node(1, nodes, entry_type=int, data_dir=":memory:") as node,
            Client(nodes, entry_type=int) as client,
        ):
            for name, method, arguments in node_cases(node, client):
                result = method(*arguments)
                with suppress(TypeError):
                    bool(result)
                    silent.append(name)
                if inspect.iscoroutine(result):
                    result.close()
                elif not result.cancel():
                    result.exception()
        assert not silent

    run(scenario())


def test_finished_coroutine_is_refused_as_a_condition(node_and_client):
    node, _ = node_and_client
    coroutine = node.read_index(timeout_s=HANG_S)
    node.wait(lambda: coroutine)
    with pytest.raises(TypeError, match="await"):
        bool(coroutine)


def test_iterators_of_a_node_are_refused_as_conditions(node_and_client):
    node, _ = node_and_client
    for iterator in node.entries(), node.wait(node.leaders):
        with pytest.raises(TypeError, match="iterate over it"):
            bool(iterator)


def test_call_as_a_condition_keeps_the_effect_of_a_command(caplog):
    class Asking:
        def apply(self, _: str) -> tuple[bool, bool]:
            return bool(calls[0]), calls[0] == 1

        def query(self, _: None) -> None: ...

    async def scenario():
        async with Node(1, free_addresses(1), machine=Asking(), data_dir=":memory:") as node:
            calls.append(node.query(None))
            assert await node.apply("a") == (True, False)
            await calls[0]

    calls = []
    with pytest.warns(RuntimeWarning, match="neither true nor false|compared with a value"):
        run(scenario())
    assert [each.fields["file"] for each in caplog.records if each.event == "unsafe_command"] == [__file__]


def asking(base, admins):
    """Return an object that uses an iterator as a condition."""

    class Vault(base):
        if base is SqliteMachine:
            tables = "CREATE TABLE a (b)"

        @command
        def unlock(self) -> bool:
            return bool(admins.items())

        @query
        def is_open(self) -> bool:
            return bool(admins.items())

    return Vault()


@pytest.mark.slow
@pytest.mark.parametrize("base", [Transactional, SqliteMachine])
def test_condition_raises_where_only_one_node_executes(base):
    vault = asking(base, admins := Dict(bool))
    with (Service(machine=vault) if base is SqliteMachine else Service(vault, admins)).testing():
        # Later calls may run in another thread than the first ones.
        for method in [vault.unlock, vault.is_open] * 5:
            with pytest.raises(TypeError, match="neither true nor false"):
                method.wait()


@pytest.mark.slow
def test_condition_in_a_command_of_every_node_fails_a_test():
    def slip():
        vault = asking(Replicated, admins := Dict(bool))
        with Service(vault, admins).testing():
            assert vault.unlock.wait() is True
            with pytest.raises(TypeError, match="neither true nor false"):
                vault.is_open.wait()

    with pytest.raises(RuntimeWarning, match=r"test_forgotten_calls.py:\d+: an iterator is neither"):
        slip()


def test_simulator_reports_a_condition_in_a_machine():
    class Asking:
        def apply(self, _: str) -> bool:
            return bool(items)

        def query(self, _: None) -> bool:
            return bool(items)

    items = Dict(bool).items()

    def script():
        with Cluster(machine=Asking) as cluster:
            assert cluster.start().apply("a") is True
            with pytest.raises(QueryFailed, match="neither true nor false"):
                cluster.query(None)

    with pytest.warns(RuntimeWarning, match="neither true nor false"):
        script()


def test_run_and_a_predicate_of_asyncio_are_refused_as_conditions():
    async def scenario():
        async with Node(1, free_addresses(1), objects=[admins := Dict(bool)], data_dir=":memory:"):
            for call in admins.get.run("eve"), admins.get("eve"):
                with pytest.raises(TypeError, match="await"):
                    bool(call)
                async with (condition := asyncio.Condition()):
                    with pytest.raises(TypeError, match="await"):
                        await condition.wait_for(lambda call=call: call)
                assert await call is None

    run(scenario())


def test_coroutine_methods_of_a_node_keep_their_types(node_and_client):
    node, client = node_and_client
    for method in node.read_index, node.members.remove, client.finalize, client.stop:
        assert type(method) is MethodType
        assert inspect.iscoroutinefunction(method)
        assert "self" not in inspect.signature(method).parameters
        assert method == getattr(method.__self__, method.__name__)
    asyncio.run(create_autospec(Members, instance=True).remove(2))


@pytest.mark.parametrize("position", [0, 1], ids=["node", "client"])
def test_thread_proposes_through_the_event_loop(node_and_client, position):
    """The event loop has an open group meanwhile, which the thread must leave alone."""
    caller = node_and_client[position]
    futures = []

    def in_thread():
        futures.extend(map(caller.propose, [2, 3]))

    def on_loop():
        futures.append(caller.propose(1))
        thread = threading.Thread(target=in_thread)
        thread.start()
        thread.join()
        futures.append(caller.propose(4))
        for future in futures:
            with pytest.raises(TypeError, match="await"):
                bool(future)

    caller.wait(on_loop)
    futures.append(caller.propose(5))
    eventually_in_thread("all are committed", lambda: all(each.done() for each in futures))
    entries = sorted((each.result() for each in futures), key=lambda entry: entry.index)
    assert [entry.value for entry in entries] == [1, 4, 2, 3, 5]


def test_thread_cannot_add_a_command_to_the_group_of_the_event_loop():
    errors = []

    def in_thread():
        with pytest.raises(RaftError) as raised:
            node.apply(Put("b", "2"))
        errors.append(raised.value)

    async def on_loop():
        first = node.apply(Put("a", "1"))
        thread = threading.Thread(target=in_thread)
        thread.start()
        thread.join()
        await first

    with Node(1, free_addresses(1), machine=KeyValue(), entry_type=Command, data_dir=":memory:") as node:
        node.wait(node.apply, Put("first", "0"))
        node.wait(on_loop)
    assert len(errors) == 1


def test_override_of_propose_runs_once_in_a_thread():
    class Prefixing(Node):
        def propose(self, entry):
            return super().propose(f"eu:{entry}")

    with Prefixing(1, free_addresses(1), entry_type=str, data_dir=":memory:") as node:
        future = node.propose("a")
        eventually_in_thread("it is committed", future.done)
    assert future.result().value == "eu:a"


def test_checked_method_has_its_annotations():
    node = Node(1, free_addresses(1), entry_type=str, data_dir=":memory:")
    assert node.stop.__annotations__ == Node.stop.__annotations__ == {"return": None}
