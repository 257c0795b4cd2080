"""Stored machines on real nodes: their thread, their directory, and what a node refuses."""

import asyncio
import functools
import threading
import tracemalloc

import pytest

from support.ports import free_addresses
from tests.state.stored.ledgers import FullLedger, Ledger, SavedLedger
from totora import Client, ConfigurationError, Node, Settings, check_upgrade

QUICK = Settings(heartbeat_s=0.02, election_min_s=0.1, election_max_s=0.2, segment_bytes=1 << 16)


def use(machine, directory, scenario):
    async def main():
        async with Node(1, free_addresses(1), machine=machine, data_dir=directory, settings=QUICK) as node:
            return await scenario(node)

    return asyncio.run(main())


@pytest.mark.slow
def test_event_loop_continues_while_the_machine_waits(tmp_path):
    """SQLite also checks that one thread makes all calls."""
    has_begun, may_end = threading.Event(), threading.Event()

    class Blocked(FullLedger):
        def apply(self, name: str, index: int) -> int:
            has_begun.set()
            assert may_end.wait(60)
            return super().apply(name, index)

    async def scenario(node):
        result = node.apply("a", timeout_s=60)
        assert await asyncio.to_thread(has_begun.wait, 60)
        answer = node.query(None, timeout_s=60)
        await node.propose("b")
        may_end.set()
        await node.snapshot()
        return await result, (await answer)[0]

    assert use(Blocked(), tmp_path, scenario) == (1, "a")
    (tmp_path / "machine/ledger.db").unlink()
    assert use(machine := FullLedger(), tmp_path, lambda node: node.query(None)) == ["a", "b"]
    assert machine.calls == ["restore", "close"]


def test_node_without_a_data_directory_gives_a_temporary_one():
    directories = []

    class Watched(Ledger):
        def open(self, directory):
            directories.append(directory)
            super().open(directory)

    assert use(Watched(), ":memory:", lambda node: node.apply("a")) == 1
    assert not directories[0].exists()


@pytest.mark.slow
def test_check_of_an_upgrade_uses_a_copy(tmp_path):
    use(FullLedger(), tmp_path, lambda node: node.apply("a"))
    before = (tmp_path / "machine/ledger.db").read_bytes()

    class Changing(FullLedger):
        def open(self, directory):
            super().open(directory)
            self.calls += self.query(None)
            self.db.execute("UPDATE rows SET name = 'changed'")

    check_upgrade(tmp_path, machine=(machine := Changing()))
    assert machine.calls == ["a", "close"]
    assert (tmp_path / "machine/ledger.db").read_bytes() == before


@pytest.mark.slow
def test_check_of_an_upgrade_reports_commands_that_an_edited_program_executes_again(tmp_path):
    class Edited(Ledger):
        def apply(self, name: str, index: int) -> int:
            return super().apply(name.upper(), index)

    use(Ledger(), tmp_path, lambda node: node.apply("a"))
    assert check_upgrade(tmp_path, machine=Edited()).unchecked is None
    (tmp_path / "machine/ledger.db").unlink()
    with pytest.raises(ConfigurationError, match="executes commands again"):
        check_upgrade(tmp_path, machine=Edited())


def test_check_of_an_upgrade_refuses_a_machine_with_its_own_files(tmp_path):
    class Live:
        is_storage_failure = None

        def applied_index(self):
            raise AssertionError("it is not used")

        def apply(self, name: str, index: int) -> int: ...
        def query(self, _: None) -> int: ...

    use(Ledger(), tmp_path, lambda node: node.apply("a"))
    with pytest.raises(ConfigurationError, match=r"give it open\(directory\)"):
        check_upgrade(tmp_path, machine=Live())


@pytest.mark.parametrize(
    ("methods", "error"),
    [
        ({"pass_time": lambda self, age_ns: None}, "pass_time would change stored data"),
        ({"skip_numbers": lambda self, number: None}, "skip_numbers would change stored data"),
        ({"close": lambda self, account: None}, r"calls close\(\) of a machine"),
        ({"content": "text"}, r"calls content\(\) of a machine"),
        ({"snapshot": lambda self: iter(())}, r"needs restore\(\)"),
        (
            {"keep_results": FullLedger.keep_results, "kept_results": FullLedger.kept_results},
            "needs transaction",
        ),
        ({"has_savepoints": lambda self: False}, "has_savepoints must be True or False"),
        ({"is_storage_failure": False}, r"calls is_storage_failure\(error\)"),
        ({"applied_index": 0}, r"define the methods applied_index\(self\)"),
    ],
)
def test_machine_that_cannot_work_is_refused(methods, error):
    with pytest.raises(ConfigurationError, match=error):
        Node(1, {1: ("127.0.0.1", 1)}, machine=type("Wrong", (Ledger,), methods)(), data_dir=":memory:")


@pytest.mark.slow
@pytest.mark.parametrize("index", [None, "2", b"2", 2.0, True, -1, (2,)], ids=repr)
def test_stored_index_that_is_no_index_repeats_no_command(index, tmp_path):
    use(Ledger(), tmp_path, lambda node: node.apply("a"))
    machine = type("Ledger", (Ledger,), {"applied_index": lambda self: index})()
    with pytest.raises(ConfigurationError, match="must return the index of a command or 0"):
        use(machine, tmp_path, lambda node: node.query(None))
    assert "a" not in machine.calls
    assert use(Ledger(), tmp_path, lambda node: node.query(None)) == ["a"]


@pytest.mark.slow
def test_machine_in_memory_may_have_a_number_named_applied_index(tmp_path):
    class Counter:
        applied_index = 7
        count = 0

        def apply(self, amount: int, factor: int = 1) -> int:
            self.count += amount * factor
            return self.count

        def query(self, _: None) -> int:
            return self.count

    assert use(Counter(), tmp_path, lambda node: node.apply(5)) == 5
    assert use(Counter(), tmp_path, lambda node: node.query(None)) == 5


def test_decorator_may_supply_an_argument_to_a_machine_in_memory():
    def with_factor(method):
        return functools.wraps(method)(lambda self, amount: method(self, amount, 2))

    class Doubling:
        @with_factor
        def apply(self, amount: int, factor: int) -> int:
            return amount * factor

        def query(self, _: None) -> None: ...

    assert use(Doubling(), ":memory:", lambda node: node.apply(5)) == 10


def test_annotation_of_the_index_is_not_the_type_of_the_commands():
    class Untyped(SavedLedger):
        def apply(self, name, index: int):
            return super().apply(name, index)

    async def scenario(node):
        async with Client({1: node.address}, machine=Untyped, entry_type=str) as client:
            return await client.apply("a")

    with pytest.raises(ConfigurationError, match="entry_type"):
        Node(1, {1: ("127.0.0.1", 1)}, machine=Untyped(), data_dir=":memory:")
    assert use(Ledger(), ":memory:", scenario) == 1


@pytest.mark.slow
def test_start_of_a_machine_in_memory_does_not_hold_its_snapshot(tmp_path):
    part_bytes, count = 1 << 18, 128

    class Streamed:
        count = 0

        def apply(self, count: int) -> None:
            self.count += count

        def query(self, _: None) -> int:
            return self.count

        def snapshot(self):
            return (bytes([number % 256]) * part_bytes for number in range(self.count))

        def restore(self, parts):
            self.count = sum(1 for _ in parts)

    use(Streamed(), tmp_path, lambda node: node.apply(count))
    tracemalloc.start()
    try:
        assert use(Streamed(), tmp_path, lambda node: node.query(None)) == count
        _, peak_bytes = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert peak_bytes < part_bytes * count / 4
