"""`Service(machine=...)`, for each kind of state machine and each kind of caller."""

import asyncio
import configparser
import threading
from concurrent.futures import ThreadPoolExecutor
from functools import wraps

import msgspec
import pytest

from totora import Client, CommandFailed, ConfigurationError, Node, RemoteError, Service, Stale
from totora.objects import Locks
from totora.sqlite import SqliteMachine

FAIL, WAIT_FOR_SERVICE, SEND_TO_SERVICE = -1, -2, -3
current = {}


class Sum(msgspec.Struct):
    value: int


def misbehave(number):
    if number == FAIL:
        raise configparser.NoSectionError("pears")  # It is of another package than the machine.
    if number == WAIT_FOR_SERVICE:
        current["service"].wait(current["service"].query, 0)
    if number == SEND_TO_SERVICE:
        current["service"].apply(1)


class InMemory:
    def __init__(self):
        self.numbers = []

    def apply(self, number: int) -> Sum:
        misbehave(number)
        self.numbers.append(number)
        return self.query(0)

    def query(self, number: int) -> Sum:
        misbehave(number)
        return Sum(sum(self.numbers))


class WithOwnFiles(InMemory):
    is_storage_failure = None
    index = 0

    def applied_index(self):
        return self.index

    def apply(self, number: int, index: int) -> Sum:
        self.index = index
        return super().apply(number)


class Stored(WithOwnFiles):
    def open(self, directory):
        pass


class InSqlite(SqliteMachine):
    tables = "CREATE TABLE numbers (number INTEGER)"

    def apply(self, number: int) -> Sum:
        misbehave(number)
        self.db.execute("INSERT INTO numbers VALUES (?)", (number,))
        return self.query(0)

    def query(self, number: int) -> Sum:
        misbehave(number)
        return Sum(self.db.execute("SELECT coalesce(sum(number), 0) FROM numbers").fetchone()[0])


class WithLock(InMemory):
    def __init__(self):
        super().__init__()
        self.lock = threading.Lock()


class Unannotated(InMemory):
    def apply(self, number) -> Sum:
        return super().apply(number)


SERVICES = {
    "memory": lambda: Service(machine=InMemory()),
    "stored": lambda: Service(machine=Stored()),
    "sqlite": lambda: Service(machine=InSqlite()),
    "class": lambda: Service(machine=WithLock),
    "entry_type": lambda: Service(machine=Unannotated(), entry_type=int),
}


@pytest.fixture(params=SERVICES)
def service(request, monkeypatch):
    monkeypatch.setitem(current, "service", SERVICES[request.param]())
    return current["service"]


def awaited(ask, *args, **options):
    async def call():
        return await ask(*args, **options)

    return asyncio.run(call())


@pytest.mark.slow
def test_results_and_errors_keep_their_classes(service):
    for call in (service.wait, awaited):
        with service.testing():  # The second block starts empty too.
            for count in range(1, 9):  # Later calls use the socket themselves.
                assert call(service.apply, 2, timeout_s=30) == Sum(2 * count)
                assert call(service.query, 0) == Sum(2 * count)
                for ask in (service.apply, service.query):
                    with pytest.raises(configparser.NoSectionError) as raised:
                        call(ask, FAIL)
                    assert raised.value.section == "pears"
            assert call(service.query, 0, read=Stale(5)) == Sum(16)


@pytest.mark.slow
def test_threads_share_a_service(service):
    with service.testing(), ThreadPoolExecutor(4) as pool:
        sums = pool.map(lambda call: call(service.apply, 1).value, [service.wait, awaited] * 10)
        assert sorted(sums) == list(range(1, 21))


@pytest.mark.slow
def test_call_from_the_machine_is_refused(service):
    with service.testing():
        for ask in (service.apply, service.query):
            for number in (WAIT_FOR_SERVICE, SEND_TO_SERVICE):
                with pytest.raises(ConfigurationError, match="cannot call a service"):
                    service.wait(ask, number)
        assert service.wait(service.query, 0) == Sum(0)


@pytest.mark.slow
def test_embedded_node_refuses_it_too(service):
    """The outcome of a command must not depend on how its node was started."""
    node = Node(
        1,
        "1=127.0.0.1:1",
        bind=("127.0.0.1", 0),
        machine=service.machine,
        entry_type=int,
        data_dir=":memory:",
    )
    with node, pytest.raises(CommandFailed, match="cannot call a service"):
        node.wait(node.apply, WAIT_FOR_SERVICE)


def test_client_still_wraps_errors():
    service = Service(machine=InMemory())
    with service.testing(), Client({1: service._test_node.address}, machine=InMemory) as client:
        with pytest.raises(CommandFailed) as raised:
            client.wait(client.apply, FAIL)
        assert isinstance(raised.value.error, RemoteError)


@pytest.mark.slow
def test_testing_holds_a_migration():
    class Migrated(InSqlite):
        migrations = {2: "INSERT INTO numbers VALUES (7)"}  # noqa: RUF012

    service = Service(machine=Migrated())
    for version, total in ((1, 0), (None, 7)):
        with service.testing(version=version):
            assert service.wait(service.query, 0) == Sum(total)


@pytest.mark.slow
def test_each_test_gets_a_copy_of_a_sqlite_machine():
    class Remembering(InSqlite):
        def __init__(self, seen):
            self.seen = seen
            self.execute = self.db.execute

        def query(self, number: int) -> Sum:
            self.seen.append(self.execute("SELECT ?", (number,)).fetchone()[0])
            return Sum(sum(self.seen))

    service = Service(machine=Remembering([5]))
    for _ in range(2):
        with service.testing():
            assert service.wait(service.query, 1) == Sum(6)
    assert service.machine.seen == [5]


def test_decorator_may_supply_arguments_of_a_leader_task():
    Service(machine=InMemory(), leader_task=wraps(lambda lead, pool: None)(lambda lead: None))


def test_call_without_a_loop_names_wait():
    service = Service(machine=InMemory())
    with service.testing(), pytest.raises(ConfigurationError, match=r"service.wait\(service.apply"):
        service.apply(1)


MISTAKES = {
    "`machine=` to Service": lambda: Service(InMemory()),
    "neither machine=": lambda: Service(Locks(), machine=InMemory()),
    "every node executes": lambda: Service(machine=InMemory(), execute_on="leader"),
    "with one parameter": lambda: Service(machine=InMemory(), leader_task=lambda: None),
    "argument: 'pool'": lambda: Service(machine=InMemory(), leader_task=lambda lead, pool: None),
    "without machine=": lambda: Service(machine=Locks()),
    "not a state machine": lambda: Service(machine=5),
    "pass entry_type=": lambda: Service(machine=Unannotated()),
    "call their methods": lambda: Service(Locks()).apply(1),
    "is for replicated objects": lambda: Service(machine=InMemory()).advance(1),
    "pass its class": lambda: Service(machine=WithLock()).testing().__enter__(),
    "chooses its files": lambda: Service(machine=WithOwnFiles()).testing().__enter__(),
}


@pytest.mark.parametrize("words", MISTAKES)
def test_mistake_is_explained(words):
    with pytest.raises(ConfigurationError, match=words):
        MISTAKES[words]()
