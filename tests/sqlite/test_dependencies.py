"""Callers get the acknowledged rows, however these reach another SQLite, with real processes and real versions.

Each test is a row of the table of all ways against all `DEPENDENCIES`, which share one database to save time.
"""

import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

from support.waiting import HANG_S
from tests.sqlite.dependencies import DEPENDENCIES
from tests.sqlite.moves import FORMER, PROBES, READS, Move, changed, rows_of_file
from tests.sqlite.real_versions import DEBIAN, MARKS, NEWEST

pytestmark = MARKS

DIRECTIONS = [
    pytest.param((FORMER, NEWEST), id="upgrade"),
    pytest.param((NEWEST, FORMER), id="downgrade", marks=pytest.mark.release),
]


def restart(move):
    move.begin(1)
    move.switch(1)


def rolling_upgrade(move):
    move.begin(3)
    for id in 3, 2, 1:
        move.until(f"node {id} may stop", lambda id=id: move.totora(f"status --can-stop {id}")[0])
        move.switch(id)
        move.write_rows()
        move.require_no_other_rows()


def new_member(move):
    """The new member finds all writes in the log, because the leader has taken no snapshot."""
    move.begin(1)
    move.versions[2] = move.other
    move.start(2, options=["--join"])
    move.must(f"members add 2 {move.address(2)} --timeout {HANG_S}")
    move.members.append(2)


def move_of_single_node(move):
    """The steps of docs/guide/members.md, while a program writes. The refusal of `replace` names them too."""
    move.begin(1)
    move.versions[2], is_moved, amounts = move.other, threading.Event(), {}
    move.start(2, options=["--join"])
    move.members.append(2)

    def keep_writing(db):
        """`write_rows` will not do, because the other SQLite cannot repeat all of its statements."""
        db.execute("CREATE TABLE amounts (id INTEGER PRIMARY KEY, amount)")
        while not is_moved.wait(0.1):
            insert = "INSERT INTO amounts VALUES (:id, round(:id / 200.0, 2)) RETURNING *"
            amounts.update(db.execute(insert, {"id": len(amounts)}))

    with ThreadPoolExecutor(1) as threads:
        writer = threads.submit(move.with_connection, keep_writing)
        try:
            refusal = move.refusal(f"members replace 1 2 {move.address(2)} --timeout {HANG_S}")
            assert "demote node 1 with `totora members demote`" in refusal
            move.must(f"members add 2 {move.address(2)} --timeout {HANG_S}")
            move.must(f"members demote 1 --timeout {HANG_S}")
            move.must(f"status --can-stop 1 --timeout {HANG_S}")
            move.must(f"members remove 1 --timeout {HANG_S}")
        finally:
            is_moved.set()
        writer.result()
    move.stop(1)
    move.members.remove(1)
    assert move.with_connection(lambda db: dict(db.execute("SELECT * FROM amounts"))) == amounts


def repair(move):
    move.begin(2)
    move.must(f"compare --timeout {HANG_S}")
    move.switch(2)
    move.until("the repair succeeds", lambda: move.totora("repair --id 2 --from 1")[0])


def restore(move):
    move.begin(1)
    move.must(f"backup {move.folder}/rows.backup")
    move.stop(1)
    move.data(1).rename(move.folder / "former")
    move.start_from(move.folder / "rows.backup")


def adoption(move):
    move.acknowledged = rows_of_file(move.folder / "plain.db", move.former, must_fill=True)
    move.start_from(move.folder / "plain.db")


@pytest.fixture(params=DIRECTIONS)
def move(tmp_path, request):
    with (made := Move(tmp_path, request.param)).processes:
        yield made


@pytest.mark.parametrize(
    "way", [restart, rolling_upgrade, new_member, move_of_single_node, repair, restore, adoption]
)
def test_nodes_answer_with_the_acknowledged_rows(move, way):
    way(move)
    move.require_rows()


def test_export_has_the_acknowledged_rows(move):
    move.begin(1)
    move.stop(1)
    move.with_other_sqlite("export", "--data", move.data(1), "--sqlite", file := move.folder / "plain.db")
    found = rows_of_file(file, move.other, READS | {"check": "PRAGMA integrity_check"})
    assert changed(move.acknowledged | {"check": [["ok"]]}, found) == []


def test_each_dependency_differs_between_the_versions(tmp_path):
    """Otherwise its cells could not fail."""
    old, newest = (rows_of_file(tmp_path / each, each, PROBES, must_fill=True) for each in (FORMER, NEWEST))
    equal = DEPENDENCIES.keys() - changed(old, newest)
    assert equal == (set() if FORMER == DEBIAN else {"syntax of Debian's build"})
