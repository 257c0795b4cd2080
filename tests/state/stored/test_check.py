"""`check_stored_machine` accepts correct machines, and names the error of each wrong one."""

import json
import sqlite3

import pytest

from tests.state.stored.ledgers import FullLedger, Ledger, SavedLedger
from totora import ConfigurationError
from totora.sim import check_stored_machine

pytestmark = pytest.mark.slow

COMMANDS = ["a", "bad", "b", "c"]


class SeparateIndex(Ledger):
    def open(self, directory):
        super().open(directory)
        self.db.execute("CREATE TABLE IF NOT EXISTS indexes(at)")

    def applied_index(self) -> int:
        return self.db.execute("SELECT coalesce(max(at), 0) FROM indexes").fetchone()[0]

    def apply(self, name: str, index: int) -> int:
        total = super().apply(name, index)
        self.db.execute("INSERT INTO indexes VALUES (?)", (index,))
        return total


class IndexInMemory(Ledger):
    index = 0

    def applied_index(self) -> int:
        return self.index

    def apply(self, name: str, index: int) -> int:
        self.index = index
        return super().apply(name, index)


class CountedIndex(Ledger):
    def applied_index(self) -> int:
        return len(self.rows())


class HalfCommand(Ledger):
    def apply(self, name: str, index: int) -> int:
        if name == "bad":
            super().apply("half", index)
        return super().apply(name, index)


class CachedTotal(Ledger):
    total = 0

    def apply(self, name: str, index: int) -> int:
        super().apply(name, index)
        self.total += 1
        return self.total


class WritingQuery(Ledger):
    def query(self, _: None) -> list[str]:
        self.db.execute("UPDATE rows SET name = name || '!'")
        return super().query(None)


class UndoesOthers(FullLedger):
    def apply(self, name: str, index: int) -> int:
        if name == "bad":
            self.db.execute("ROLLBACK")
            self.db.execute("BEGIN")
        return super().apply(name, index)


class LazySnapshot(SavedLedger):
    def snapshot(self):
        return (json.dumps(row).encode() for _ in [0] for row in self.rows())


class LazyContent(SavedLedger):
    def content(self):
        return (("rows", json.dumps(row).encode()) for _ in [0] for row in self.rows())


class DamagingClose(Ledger):
    def close(self):
        self.db.execute("UPDATE rows SET name = ''")
        super().close()


class MergingRestore(SavedLedger):
    def restore(self, parts):
        self.db.executemany("INSERT OR REPLACE INTO rows VALUES (?, ?, ?)", map(json.loads, parts))


class InterruptibleRestore(SavedLedger):
    def restore(self, parts):
        self.db.execute("DELETE FROM rows WHERE total = 1")
        super().restore(parts)


class WrongResult(SavedLedger):
    def result_at(self, index):
        return len(self.rows())


class AnyOwner(FullLedger):
    def claim(self, owner):
        return owner


@pytest.mark.parametrize("kind", [Ledger, SavedLedger, FullLedger])
def test_correct_machine_passes(kind):
    check_stored_machine(kind, COMMANDS, [None])


@pytest.mark.parametrize(
    ("kind", "error"),
    [
        (SeparateIndex, "store the data and its index in one transaction"),
        (IndexInMemory, "after a clean stop, applied_index"),
        (CountedIndex, "store the index of every command"),
        (HalfCommand, "undo all changes of a command that fails"),
        (CachedTotal, "depend only on the stored data"),
        (WritingQuery, "a query must not change the data"),
        (UndoesOthers, "must undo only its own changes"),
        (LazySnapshot, "must fix its data and its index before it returns"),
        (LazyContent, r"content\(\) must fix its data"),
        (DamagingClose, "after a clean stop, the data"),
        (MergingRestore, r"restore\(\) must replace both"),
        (InterruptibleRestore, "after a crash during restore"),
        (WrongResult, "when it is recalled"),
        (AnyOwner, "keep the first owner"),
    ],
)
def test_typical_error_is_found(kind, error):
    with pytest.raises(AssertionError, match=error):
        check_stored_machine(kind, COMMANDS, [None])


def test_recalled_error_of_a_library_counts_as_the_same():
    class Constrained(FullLedger):
        def apply(self, name: str, index: int) -> int:
            if name == "bad":
                raise sqlite3.IntegrityError(name)
            return super().apply(name, index)

    check_stored_machine(Constrained, COMMANDS, [None])


def test_copies_keep_empty_directories():
    class WithFolder(Ledger):
        def open(self, directory):
            self.folder = directory / "uploads"
            if not (directory / "ledger.db").exists():
                self.folder.mkdir(exist_ok=True)
            super().open(directory)

        def query(self, _: None) -> list[str]:
            return super().query(None) + [each.name for each in self.folder.iterdir()]

    check_stored_machine(WithFolder, COMMANDS, [None])


def test_error_that_would_stop_every_node_is_explained():
    class Guarded(Ledger):
        def apply(self, name: str, index: int) -> int:
            if name == "bad":
                raise PermissionError("only the owner may do that")
            return super().apply(name, index)

    with pytest.raises(AssertionError, match=r"command 2, 'bad', would stop every node"):
        check_stored_machine(Guarded, COMMANDS, [None])


def test_check_that_could_find_nothing_is_refused():
    with pytest.raises(ConfigurationError, match="the check would find nothing"):
        check_stored_machine(Ledger, COMMANDS)


def test_machine_without_open_gets_its_directory_from_a_function():
    class Count:
        is_storage_failure = None

        def __init__(self, directory=None):
            self.path = directory and directory / "count"

        def read(self):
            return json.loads(self.path.read_text()) if self.path.exists() else [0, 0]

        def applied_index(self) -> int:
            return self.read()[0]

        def apply(self, amount: int, index: int) -> None:
            self.path.with_suffix(".new").write_text(json.dumps([index, self.query(None) + amount]))
            self.path.with_suffix(".new").replace(self.path)

        def query(self, _: None) -> int:
            return self.read()[1]

    def make(directory):
        return Count(directory)

    check_stored_machine(make, [1, 2], [None])
    with pytest.raises(ConfigurationError, match=r"give the machine open\(directory\)"):
        check_stored_machine(Count, [1, 2], [None])


@pytest.mark.parametrize("is_absolute", [False, True])
def test_symbolic_link_to_a_directory_survives_a_crash(is_absolute):
    class Generations:
        is_storage_failure = None

        def open(self, directory):
            self.directory = directory

        def read(self):
            path = self.directory / "current/count"
            return json.loads(path.read_text()) if path.exists() else [0, 0]

        def applied_index(self) -> int:
            return self.read()[0]

        def apply(self, amount: int, index: int) -> None:
            generation = self.directory / str(index)
            generation.mkdir(exist_ok=True)
            (generation / "count").write_text(json.dumps([index, self.query(None) + amount]))
            link = self.directory / "next"
            link.unlink(missing_ok=True)
            link.symlink_to(generation if is_absolute else generation.name)
            link.replace(self.directory / "current")

        def query(self, _: None) -> int:
            return self.read()[1]

    check_stored_machine(Generations, [1, 2], [None])


def test_transaction_that_is_no_context_manager_is_refused():
    class WithoutManager(Ledger):
        def transaction(self):
            return None

    with pytest.raises(ConfigurationError, match="must return a synchronous context manager"):
        check_stored_machine(WithoutManager, COMMANDS, [None])


class EndsTransaction(Ledger):
    """A repeated name makes SQLite roll back the whole transaction."""

    def open(self, directory):
        self.db = sqlite3.connect(directory / "ledger.db", isolation_level=None)
        self.db.executescript(
            "PRAGMA synchronous = OFF; "
            "CREATE TABLE IF NOT EXISTS rows(at INTEGER PRIMARY KEY, name UNIQUE ON CONFLICT ROLLBACK, total)"
        )


def test_engine_that_ends_the_transaction_is_found_by_a_command_that_fails_inside_it():
    class Transacting(EndsTransaction):
        transaction = Ledger.writing

    class Sharing(Transacting):
        has_savepoints = True

    check_stored_machine(Sharing, ["a", "bad", "b"], [None])
    with pytest.raises(AssertionError, match="must see the earlier ones of its transaction"):
        check_stored_machine(Sharing, ["a", "a", "b"], [None])
    check_stored_machine(Transacting, ["a", "a", "b"], [None])
    check_stored_machine(EndsTransaction, ["a", "a", "b"], [None])
