"""`totora state --key` reads only the part of a table that has the key, and shows what the whole state would."""

import json
import shutil
from collections import Counter
from uuid import UUID

import pytest

from support.ports import free_addresses
from support.waiting import run
from tests.classes.transactions.stock import migrated, node, program
from tests.cli.in_process import invoke
from tests.machinery.backups import copied
from totora.classes.declaring.tables.attribute import RowAttribute
from totora.classes.store.containers.rows import CHUNK_MAX
from totora.classes.store.database import Database
from totora.classes.values.large_dicts import PIECE_ITEMS
from totora.raft.storage import snapshot_format
from totora.raft.system.disk import RealFile

pytestmark = pytest.mark.slow

ROWS, ROW_BYTES, NAMES = 1_500, 4_000, 3 * CHUNK_MAX
KEYS = (
    *map(str, (-1, 0, 7, 8, 9, 32, 33, 34, 511, 512, 513, ROWS - 1, ROWS, 9_000, 9_001, 2**70)),
    *("07", "7.0", '"7"', "", "null", "[", "\ud800", "9999".ljust(900, "x")),
    *(json.dumps([str(UUID(int=number)), number]) for number in (0, 512, NAMES - 1, NAMES)),
)


def write(folder, name, after):
    """Returns a directory with a log after its snapshot, a backup from before that log, and the index of the snapshot."""

    async def scenario():
        nodes, objects = free_addresses(1), program(name)
        async with node(name, objects, folder / "data", nodes) as started:
            for first in range(0, ROWS, 100):
                await objects[0].fill(first, 100, ROW_BYTES)
            await objects[0].name(0, NAMES)
            await objects[0].name(9_500, 600, 900)
            await objects[0].expire(PIECE_ITEMS + 1)  # Their part has many short pieces.
            index = (await started.snapshot()).index
            await copied(nodes, folder)
            await after(*objects)
        for each in (folder / "data").glob("*.checkpoint"):
            each.unlink()
        return index

    return folder / "data", folder / "backup", run(scenario())


async def changes(stock, *_):
    await stock.fill(8, 1, 8)
    await stock.remove(9)
    await stock.fill(9_001, 1, 2 << 10)
    await stock.copy(1_000, 9_000)


@pytest.fixture(scope="module")
def sources(tmp_path_factory):
    return write(tmp_path_factory.mktemp("once"), "once", changes)


def state(source, name, *words):
    return invoke(
        "state", f"--data={source}", f"--objects=tests.classes.transactions.stock:{name}", "--json", *words
    )


def require_same(source, name, keys, *words):
    whole = json.loads(state(source, name, *words).stdout)["decoded"]
    for key in keys:
        text = key.replace(", ", ",")
        expected = {
            (owner, attribute): {text: rows[text]}
            for owner, attributes in whole.items()
            for attribute, rows in attributes.items()
            if isinstance(rows, dict) and text in rows
        }
        shown = state(source, name, f"--key={key}", *words)
        if expected:
            found = json.loads(shown.stdout)["decoded"]
            assert {(owner, each): found[owner][each] for owner in found for each in found[owner]} == expected
        else:
            assert "nothing has the key" in shown.output, key


def test_key_shows_what_the_whole_state_has(sources):
    data, backup, index = sources
    require_same(data, "once", KEYS)
    require_same(backup, "once", KEYS)
    require_same(data, "once", ["8", "9", "9000"], f"--at={index + 2}")
    require_same(data, "once", ["7"], "--attribute=names")


@pytest.fixture
def counts(monkeypatch):
    """The bytes that are read from files, and the parts of each table that are restored."""
    found, pread, restore = Counter(), RealFile.pread, RowAttribute.restore

    def counted_read(self, size_bytes, offset):
        found["bytes"] += len(data := pread(self, size_bytes, offset))
        return data

    monkeypatch.setattr(RealFile, "pread", counted_read)
    monkeypatch.setattr(
        RowAttribute,
        "restore",
        lambda self, *args, **named: found.update([self.name]) or restore(self, *args, **named),
    )
    load = Database.load
    monkeypatch.setattr(
        Database, "load", lambda self, name, value: found.update(name[1:]) or load(self, name, value)
    )
    return found


@pytest.mark.parametrize("source", [0, 1], ids=["directory", "backup"])
def test_key_reads_one_part_of_each_table_that_can_have_it(sources, counts, source):
    assert state(sources[source], "once", "--key=700").exit_code == 0
    assert (counts["orders"], counts["names"], counts["owners"]) == (1, 1, 0)
    assert counts["bytes"] < ROWS * ROW_BYTES, "the headers of files and the end of the log are most of this"


def test_cleared_table_has_no_row_of_the_snapshot(tmp_path):
    async def clear(stock):
        await stock.clear()
        await stock.fill(8, 1, 8)

    require_same(write(tmp_path, "once", clear)[0], "once", ["7", "8"])


async def reads(_, counts):
    await counts.note(7)


@pytest.mark.parametrize(("name", "after"), [("all", changes), ("mixed", changes), ("mixed", reads)])
def test_commands_in_the_log_get_all_rows(tmp_path, counts, name, after):
    data, backup, _ = write(tmp_path, name, after)
    name = name.replace("all", "once")
    require_same(data, name, ["7", "9", "9000"])
    counts.clear()
    assert state(backup, name, "--key=700").exit_code == 0
    assert counts["orders"] == 1


@pytest.mark.parametrize("name", ["once", "all"])
def test_migration_in_the_log_gives_the_same_row(tmp_path, name):
    async def migrate():
        async with node(name, objects := migrated(), data):
            await objects[0].remove(9)

    data, _, index = write(tmp_path, name, lambda stock: stock.pad(""))
    run(migrate())
    for each in data.glob("*.checkpoint"):
        each.unlink()
    require_same(data, "migrated", ["9", "700"])
    assert '"701"' in state(data, "migrated", "--key=700").stdout
    require_same(data, "migrated", ["700"], f"--at={index}")


def test_damage_never_gives_another_answer(sources, tmp_path):
    """The beginnings of the parts decide which one is read, and only some of them are verified."""
    file, content = tmp_path / "backup", sources[1].read_bytes()
    shutil.copy(sources[1], file)
    expected = state(file, "once", "--key=700").stdout
    head, starts = b"\x93\xa5Stock\xa6orders", []
    while (at := content.find(head, starts[-1] + 1 if starts else 0)) >= 0:
        starts.append(at)
    assert len(starts) > ROWS * ROW_BYTES // (2 * snapshot_format.READ_BYTES)
    half = starts[len(starts) // 2 :] if len(starts) > 60 else starts  # The checkpoint follows the snapshot.
    failures = 0
    for start in (half[0], *half[20:25], half[-1]):
        for at in (start - 13, start - 1, start + 9, start + len(head) + 6, start + len(head) + 7):
            file.write_bytes(content[:at] + bytes([content[at] ^ 0x41]) + content[at + 1 :])
            shown = state(file, "once", "--key=700")
            assert shown.stdout == expected or "damaged" in shown.output
            failures += shown.exit_code != 0
    assert failures


@pytest.mark.parametrize("has_older", [True, False], ids=["older snapshot", "whole log"])
def test_damaged_snapshot_is_passed_over_if_commands_need_all_rows(tmp_path, has_older):
    async def scenario():
        async with node("all", objects := program("all"), tmp_path) as started:
            await objects[0].fill(0, 8 * CHUNK_MAX, 40)
            if has_older:
                await started.snapshot()
            await objects[0].copy(9_001, 9_000)  # Its result shows whether a later row exists already.
            await objects[0].fill(9_001, 1, 8)
            await started.snapshot()
            await objects[0].copy(1, 9_002)

    run(scenario())
    for each in tmp_path.glob("*.checkpoint"):
        each.unlink()
    content = (file := max(tmp_path.glob("*.snapshot"))).read_bytes()
    at = len(content) // 2  # This part has none of the keys.
    file.write_bytes(content[:at] + bytes([content[at] ^ 1]) + content[at + 1 :])
    require_same(tmp_path, "once", ["9000", "9001", "9002"])
