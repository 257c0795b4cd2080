"""No protection harms a healthy cluster, with real processes and two real versions of SQLite."""

import os
import shutil
import sqlite3
import subprocess
import sys
from contextlib import closing

import pytest

from tests.cli.shell import TOTORA
from tests.machinery.pages import ROOT, block, guide
from tests.sqlite.machines import UP_TO
from tests.sqlite.real_versions import ADD_TAX, MARKS, NEW, Shop, with_sqlite

pytestmark = [pytest.mark.slow, *MARKS]


@pytest.fixture
def shop(tmp_path):
    with (made := Shop(tmp_path)).processes:
        made.open()
        yield made


def files_of(shop):
    return [file for id in shop.members for file in shop.file(id).parent.iterdir()]


def archive(shop):
    """Like `cpio -a`."""
    for file in files_of(shop):
        seen = file.stat()
        file.read_bytes()
        os.utime(file, (int(seen.st_atime), int(seen.st_mtime)))


def change_owners(shop):
    for file in files_of(shop):
        os.chown(file, os.getuid() or 65534, -1)  # Only root can give a file away.
        file.chmod(0o600)


def back_up(shop):
    for id in shop.members:
        shop.must(f"backup {shop.folder}/{id}-{len(shop.orders)}.backup --nodes {shop.nodes([id])}")
        with closing(sqlite3.connect(shop.file(id))) as file, closing(sqlite3.connect(":memory:")) as copy:
            file.backup(copy)


HARMLESS = {
    "restarting with a newer SQLite": lambda shop: shop.upgrade(*shop.members),
    "archiving": archive,
    "changing owners": change_owners,
    "comparing": lambda shop: shop.must("compare"),
    "checking": lambda shop: [shop.must(f"check-file --id {id}") for id in shop.members],
    "taking backups": back_up,
    "adding a constraint": lambda shop: shop.sql("ALTER TABLE orders ADD COLUMN stock CHECK (stock >= 0)"),
}


def test_harmless_things_at_all_nodes_cause_no_rebuild_halt_or_changed_row(shop):
    for name, do in HARMLESS.items():
        do(shop)
        shop.require_orders()
        assert not any(shop.file(id).with_name("former").exists() for id in shop.members), name
        assert not any(each.replaced for each in shop.statuses().values()), name
    shop.until(
        "each node has taken a snapshot by itself",
        lambda: all(list(shop.data(id).glob("*.snapshot")) for id in shop.members),
    )


def test_steps_for_a_new_operating_system_keep_the_rows_also_in_a_rebuild(shop):
    steps = guide("upgrade").partition("## Restart all nodes together")[2].partition("\n## ")[0]

    def follow(word):
        for line in block(steps, "sh", word).splitlines():
            shop.must(line.removeprefix("totora ").replace("before.backup", f"{shop.folder}/before.backup"))

    shop.order()  # The writers stop after this.
    follow("totora backup")
    shop.upgrade(*shop.members)
    follow("totora status")
    with shop.stopped(*shop.members):
        for id in shop.members:
            shutil.rmtree(shop.file(id).parent)
    shop.require_orders()


def test_upgrade_under_writes_releases_each_host_without_another_command(shop):
    for id in 3, 2, 1:
        shop.order()
        shop.until(f"node {id} may stop", lambda id=id: shop.totora(f"status --can-stop {id}")[0])
        shop.upgrade(id)
    shop.require_orders()


ADD_COLUMNS = """
import pathlib, sys
from tests.sqlite.machines import Anything, run

machine = Anything()
machine.open(pathlib.Path(sys.argv[1]))
print(*map(repr, run(machine, *sys.argv[2:])), sep="\\n")
machine.close()
"""


@pytest.mark.parametrize("option", ["", "STRICT"])
def test_false_report_changes_no_outcome_of_a_later_column(tmp_path, option):
    """An UPDATE gives the rows the form that they have after a restore, which causes no false report."""
    columns = (
        *("a INT CHECK (id < 500)", "a INT AS (nullif(id, 500)) NOT NULL"),
        *(
            "a INT CHECK (id < 500 OR json('x' || id))",
            "a INT CHECK (a >= 0)",
            "b INT AS (iif(id < 500, 1, 'x'))",
        ),
    )

    def outcomes(step):
        (folder := tmp_path / step.split()[0]).mkdir()
        fill = f"INSERT INTO orders {UP_TO.format(500)} SELECT n FROM up"
        steps = f"CREATE TABLE orders (id INT) {option}", fill, ADD_TAX, step
        added = (f"ALTER TABLE orders ADD COLUMN {each}" for each in columns)
        words = sys.executable, "-c", ADD_COLUMNS, folder, *steps, *added
        return subprocess.check_output(words, cwd=ROOT, env=with_sqlite(NEW), text=True).splitlines()

    found = outcomes("SELECT 1 WHERE 0")
    assert found == outcomes("UPDATE orders SET tax = tax")
    assert [each == "[]" for each in found[:8]] == [True] * 4 + [False] * 3 + [True], found


def redefine(before, after):
    return f"PRAGMA writable_schema = ON; UPDATE sqlite_master SET sql = replace(sql, '{before}', '{after}')"


@pytest.mark.parametrize(
    ("scripts", "report"),
    [
        ([], None),
        ([redefine("id < 500", "id < 501")], "missing from index early"),
        (
            [
                redefine("NOT NULL", "/**/"),
                "UPDATE orders SET tax = NULL WHERE id = 500",
                redefine("/**/", "NOT NULL"),
            ],
            "NULL value in orders.tax",
        ),
    ],
    ids=["sound", "index", "NULL"],
)
def test_false_reports_are_no_damage_and_hide_none(tmp_path, scripts, report):
    (file := tmp_path / "stopped/machine/state.sqlite").parent.mkdir(parents=True)
    table = "CREATE TABLE orders (id); CREATE INDEX early ON orders (id) WHERE id < 500"
    for script in table, f"INSERT INTO orders {UP_TO.format(500)} SELECT n FROM up", ADD_TAX, *scripts:
        with closing(sqlite3.connect(file)) as db:
            db.executescript(script)

    def run(*words):
        ended = subprocess.run(
            [*TOTORA, *words], cwd=tmp_path, env=with_sqlite(NEW), capture_output=True, text=True, check=False
        )
        return ended.returncode, ended.stdout + ended.stderr

    with closing(sqlite3.connect(tmp_path / "empty.db")) as db:
        db.executescript(table)
    restore = "restore", "--write", "--id", "1", "--nodes", "1=127.0.0.1:1", "--data"
    assert run(*restore, "empty", "empty.db")[0] == 0
    shutil.copytree(tmp_path / "empty", tmp_path / "stopped", dirs_exist_ok=True)
    for code, text in run(*restore, "adopted", file), run("verify", "--data", "stopped"):
        assert code == (report is not None), text
        assert report is None or report in text
