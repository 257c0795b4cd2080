"""The data of release 0.18.0 keeps its acknowledged values with another SQLite, or is refused.

The snapshots of that release lack the values of stored generated columns. The recipe `generated` in `record.py` has
written the data, with Python 3.11 and SQLite 3.40.
"""

import json
import re
import shutil

import pytest

from support.waiting import HANG_S
from tests.released.release import data
from tests.sqlite.dependencies import ROWS
from tests.sqlite.moves import Move, changed
from tests.sqlite.real_versions import MARKS, NEWEST, OLD

pytestmark = [*MARKS, pytest.mark.parametrize("release", ["bfd4c70"])]


class OldData(Move):
    """Nodes of the present package. They have the SQLite that has written the data, until a test changes that."""

    def __init__(self, folder, release):
        super().__init__(folder, (OLD, NEWEST))
        self._stored = folder / "stored"
        data(self._stored, release, "generated")
        self._first = 2 * ROWS  # The stored rows have the lower IDs.

    def _expect_rows_of(self, name):
        self.acknowledged = json.loads((self._stored / name / "rows.json").read_text())

    def take(self, name):
        """Give the nodes the data directories of this stored cluster."""
        directories = list((self._stored / name).glob("data-*"))
        self.members = self.members[: len(directories)]
        for directory in directories:
            directory.rename(self.folder / directory.name)
        self._expect_rows_of(name)

    def backup(self, *, has_records):
        """Return a backup of one node. Only with `has_records`, its log shows which SQLite has written it."""
        self.members = [1]
        self._expect_rows_of("snapshot")
        return self._stored / ("log.backup" if has_records else "snapshot.backup")


@pytest.fixture
def move(release, tmp_path):
    with (move := OldData(tmp_path, release)).processes:
        yield move


def test_snapshot_and_log_open_with_a_new_python_and_sqlite(move):
    """The node is alone, so its rows can only come from its own files."""
    move.take("snapshot_and_log")
    move.versions[1] = NEWEST
    move.start(1)
    move.require_rows()
    move.write_rows()


def test_old_backup_is_restored_without_an_option_by_the_sqlite_that_has_written_it(move):
    move.other = OLD
    move.start_from(move.backup(has_records=True))
    move.require_rows()


@pytest.mark.parametrize("has_records", [True, False])
def test_another_sqlite_computes_the_columns_of_an_old_backup_only_with_the_option(
    move, tmp_path, has_records
):
    backup = move.backup(has_records=has_records)
    restore = "restore", backup, "--write", "--id", 1, "--data", move.data(1)
    export = "export", "--data", backup, "--sqlite", tmp_path / "plain.db"
    for words, output in (restore, move.data(1)), (export, tmp_path / "plain.db"):
        with pytest.raises(AssertionError, match="stored generated columns") as refusal:
            move.with_other_sqlite(*words)
        assert not output.exists()
        assert ("which SQLite 3.40." in str(refusal.value)) == has_records
        move.with_other_sqlite(*words, *re.search(r"(--accept-replay) (\d+)", str(refusal.value)).groups())
    move.with_other_sqlite("backup", "--verify", backup)
    move.versions[1] = NEWEST
    move.start(1)
    found = move.until("node 1 answers", lambda: move.rows_at(1))
    assert changed(move.acknowledged, found) == ["generated columns"]


def restore_with_former_sqlite(move):
    words = "restore", move.backup(has_records=True), "--write", "--id", 1, "--data", move.data(1)
    move.with_other_sqlite(*words, version=OLD)


def restore_with_former_release(move):
    move.take("restored")


def lose_file(move):
    move.take("snapshot")
    shutil.rmtree(move.data(1) / "machine")


def option_in_refusal(move):
    """Start node 1 with the other SQLite, and return the option that its refusal names."""
    move.versions[1] = NEWEST
    move.start(1)
    refusal = " ".join(move.failure(1).split())
    assert "lacks the values of stored generated columns" in refusal
    return re.search(r"(--accept-replay) (\d+)", refusal).groups()


@pytest.mark.parametrize("prepare", [restore_with_former_sqlite, restore_with_former_release, lose_file])
def test_node_builds_its_file_from_an_old_snapshot_only_with_the_former_sqlite(move, prepare):
    prepare(move)
    option = option_in_refusal(move)
    assert option_in_refusal(move) == option, "a supervisor's restart does not end the refusal"
    move.versions[1] = OLD
    # Only the present release's restore records which SQLite may compute the values.
    move.start(1, options=() if prepare is restore_with_former_sqlite else option)
    move.require_rows()
    move.switch(1)
    move.require_rows()


def test_another_sqlite_builds_the_file_from_an_old_snapshot_with_the_option(move):
    lose_file(move)
    move.start(1, options=option_in_refusal(move))
    found = move.until("node 1 answers", lambda: move.rows_at(1))
    assert changed(move.acknowledged, found) == ["generated columns"]


def test_refused_member_gets_the_values_when_it_is_replaced(move):
    move.take("three_nodes")
    move.start(*move.members)
    move.settle()
    move.stop(1)
    shutil.rmtree(move.data(1) / "machine")
    option_in_refusal(move)
    move.settle()
    move.must("members remove 1")
    shutil.rmtree(move.data(1))
    move.start(1, options=["--join"])
    move.until("node 1 is added", lambda: move.totora(f"members add 1 {move.address(1)}")[0])
    move.require_rows()


def test_new_snapshot_lets_another_sqlite_build_the_file(move):
    move.take("snapshot")
    move.start(1)
    move.settle()
    move.must(f"snapshot --timeout {HANG_S}")
    move.versions[1] = NEWEST
    move.rebuild(1)
    move.require_rows()
