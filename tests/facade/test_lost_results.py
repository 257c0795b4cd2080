"""An error is a `ResultLost` exactly if its command has run to its end and taken effect."""

import copy
import re
from contextlib import ExitStack
from functools import partial, wraps
from pathlib import Path

import pytest

from support.ports import free_addresses
from support.waiting import HANG_S
from totora import (
    Client,
    CommandFailed,
    ConfigurationError,
    Node,
    QueryFailed,
    RemoteError,
    Replicated,
    ResultLost,
    ResultTooLarge,
    Service,
    Settings,
    SqliteMachine,
    Transactional,
    command,
    query,
)
from totora.raft.wire import results
from totora.sim.world import World

pytestmark = pytest.mark.slow

UNSENT = "the command or query succeeded, but its result cannot be sent: "
RAISED = {
    "TypeError": lambda: TypeError(UNSENT, object()),
    "ResultTooLarge": lambda: ResultTooLarge(2, 1),
    "ConfigurationError": lambda: ConfigurationError("it took effect, but its result cannot be sent"),
    "large error": lambda: ValueError("x" * 20_000),
}
RETURNED = {"unencodable": 2**70, "mistyped": ["text"], "large": b"x" * 20_000, "good": b""}


def outcome(case):
    if case in RAISED:
        error = RAISED[case]()
        raise error
    return RETURNED[case]


@pytest.fixture(autouse=True)
def small_messages(monkeypatch):
    monkeypatch.setattr(results, "RESULTS_BYTES_MAX", 10_000)


class InMemory:
    count = 0

    def apply(self, case: str) -> bytes:
        result = outcome(case)
        self.count += 1
        return result

    def query(self, case: str | None) -> int:
        return outcome(case) if case else self.count


class OnDisk(SqliteMachine):
    tables = "CREATE TABLE calls (name TEXT)"

    def apply(self, case: str) -> bytes:
        self.db.execute("INSERT INTO calls VALUES (?)", (case,))
        return outcome(case)

    def query(self, case: str | None) -> int:
        return outcome(case) if case else self.db.execute("SELECT count(*) FROM calls").fetchone()[0]


@pytest.mark.parametrize("machine", [InMemory, OnDisk])
@pytest.mark.parametrize("entrance", [Client, Service])
def test_machine_with_apply(machine, entrance, tmp_path):
    nodes, settings = free_addresses(1), Settings(request_timeout_s=HANG_S)
    classes = {"unencodable": RemoteError, "large": ResultTooLarge, "mistyped": ConfigurationError}
    with ExitStack() as stack:
        stack.enter_context(Node(1, nodes, machine=machine(), data_dir=tmp_path))
        api = entrance(nodes=nodes, machine=machine, settings=settings)
        if entrance is Client:
            stack.enter_context(api)
            classes |= {"unencodable": CommandFailed, "large": CommandFailed}
        else:
            stack.callback(api.close)
        for case in *classes, *RAISED:
            before = api.wait(api.query, None)
            with pytest.raises(classes.get(case, Exception)) as failed:
                api.wait(api.apply, case)
            assert isinstance(failed.value, ResultLost) == api.wait(api.query, None) - before, case
        for case, kind in classes.items():
            with pytest.raises((QueryFailed, kind)) as failed:
                api.wait(api.query, case)
            assert not isinstance(failed.value, ResultLost)


def passed_on(function):
    @wraps(function)
    def wrapper(self, case):
        return function(self, case)

    return wrapper


def counter(base):
    class Calls(base):
        count: int = 0

        @command
        def scalar(self, case: str) -> bytes:
            result = outcome(case)
            self.count += 1
            return result

        @command
        def copied(self, case: str) -> list[bytes]:
            result = outcome(case)
            self.count += 1
            return [result]

        @command
        def uncopied(self, case: str):
            self.count += 1
            return re

        @command
        @passed_on
        async def never_run(self, case: str) -> None:
            self.count += 1

        @command
        def never_awaited(self, case: str) -> None:
            async def helper():
                self.count += 1

            return helper()

        @query
        def total(self) -> int:
            return self.count

    return Calls


@pytest.mark.parametrize("base", [Replicated, Transactional])
@pytest.mark.parametrize("has_key", [False, True])
def test_classes_on_a_node_and_a_client(base, has_key):
    nodes, settings, kind = free_addresses(1), Settings(request_timeout_s=HANG_S), counter(base)
    calls = [(name, case) for name in ("scalar", "copied") for case in (*RETURNED, *RAISED)]
    local, remote, lost = kind(), kind(), 0
    with (
        Node(1, nodes, objects=[local], settings=settings, data_dir=":memory:"),
        Client(nodes, objects=[remote], settings=settings),
    ):
        for own in local, remote:
            for name, case in *calls, ("uncopied", ""), ("never_run", ""), ("never_awaited", ""):
                before, key = own.total.wait(), f"{own is local} {name} {case}"
                for _ in range(1 + has_key):
                    error = error_of(
                        partial(getattr(own, name).using(key=key if has_key else None).wait, case)
                    )
                    assert isinstance(error, ResultLost | None) == own.total.wait() - before, (key, error)
                    if isinstance(error, ResultLost):
                        assert isinstance(
                            error, ConfigurationError | RemoteError | ResultTooLarge | TypeError
                        )
                        assert (type(copy.copy(error)), str(copy.copy(error))) == (type(error), str(error))
                        lost += 1
    assert lost


class Methods(SqliteMachine):
    tables = OnDisk.tables

    @command
    def write(self, case: str) -> bytes:
        self.db.execute("INSERT INTO calls VALUES (?)", (case,))
        return outcome(case)

    @query
    def total(self) -> int:
        return self.db.execute("SELECT count(*) FROM calls").fetchone()[0]


def test_sqlite_methods(tmp_path):
    nodes, settings, own = free_addresses(1), Settings(request_timeout_s=HANG_S), Methods()
    with Node(1, nodes, machine=Methods(), data_dir=tmp_path), Client(nodes, machine=own, settings=settings):
        for case in *RETURNED, *RAISED:
            before, error = own.total.wait(), error_of(partial(own.write.wait, case))
            assert isinstance(error, ResultLost | None) == own.total.wait() - before, case
            assert case != "unencodable" or type(error) is ConfigurationError


def error_of(call):
    try:
        call()
    except Exception as error:
        return error
    return None


def test_retry_gets_the_same_encoding_as_the_first_attempt():
    first = results.encode_results([object()])
    assert results.encode_for_client(results.decode_results(first, 1, frozenset())) == first


def test_example_of_the_guide():
    page = (Path(__file__).parents[2] / "docs/reference/errors.md").read_text()
    exec(re.search(r"# booking\.py.*?(?=```)", page, re.DOTALL)[0], example := {})  # noqa: S102

    async def scenario(world):
        await world.start_all()
        ports = world.client_ports(world.fork())
        async with Client(world.addresses, machine=InMemory, ports=lambda: ports) as client:
            return [await example["is_booked"](client, case) for case in ("good", "unencodable", "TypeError")]

    assert World(1, machine=InMemory).run(scenario) == [True, True, False]
