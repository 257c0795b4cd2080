"""A service with SQLite methods follows the pages on deployment, cron jobs, backups and recovery, with their own commands.

The service is the first example of docs/guide/sqlite.md. The tests share one cluster, and each leaves it with three voters.
"""

import json
import re
import shlex
import sqlite3
from contextlib import closing

import pytest
import yaml

from support.ports import free_addresses
from tests.deploy.page import BACKUP, BACKUP_REFERENCE, DEPLOY, NEXT_PAGE, ON_HOSTS, PAGE
from tests.deploy.running_hosts import RunningHosts
from tests.machinery.hosts import IDS
from tests.machinery.pages import block, guide
from totora.types import format_address

pytestmark = pytest.mark.slow

STORE = block(guide("sqlite"), "python", "class Library").partition("\nwith service.testing")[0]
WEB = "from fastapi import FastAPI\nimport store\napp = FastAPI()\n" + re.sub(
    r" +assert .*\n", "", block(PAGE, "py", '@app.get("/healthz")')
)
MANAGE = "from store import library\nlibrary.add.using(timeout_s=60).wait('Invoice')\n"
CRON_TABLE = block(NEXT_PAGE, "sql", "cron_runs").strip()
MIGRATION = f"{CRON_TABLE}; CREATE TABLE alembic_version (version_num)"
RELEASE = {
    "store.py": STORE.replace("    tables =", f"    migrations = {{2: {MIGRATION!r}}}\n    tables ="),
    "web.py": WEB,
    "manage.py": MANAGE,
    "invoices.sh": block(NEXT_PAGE, "sh", "cron_runs"),
}
LOGIN = "set -a; . /etc/totora/environment; set +a; PATH=$PATH:/opt/totora/bin"
"""What `totora.sh` does when root logs in. The shell is not in the folder of the project."""


def inline(page, words):
    """The command within a sentence of the page that has these words."""
    (found,) = (each for each in re.findall(r"`([^`\n]+)`", page) if words in each)
    return found


class Site:
    """Types the commands of the pages on the hosts."""

    def __init__(self, hosts):
        self.hosts = hosts

    def on(self, id, commands):
        for each, address in self.hosts.addresses.items():
            commands = commands.replace(f"10.0.0.{each}:7000", address)
        script = shlex.quote(f"{LOGIN}\n{commands}")
        return self.hosts.run(f". ./common.sh; on {id} {script}")

    def add(self, title):
        self.hosts.totora(f"call --timeout 60 --objects store:service add {title}")

    def titles(self):
        return json.loads(self.hosts.totora("call --timeout 60 --objects store:service titles"))

    def settled_titles(self):
        """The titles, once the first node has committed and applied all of them, so that it alone can keep them."""
        self.on(1, "totora compare --timeout 60")
        return self.titles()

    def restore(self, arguments="", variables="", *, fails=False):
        """Confirm a restore with release 2, with further variables for that run. Returns its output."""
        environment = self.hosts.desk.folder / "environment"
        before = environment.read_text()
        environment.write_text(before + variables)
        try:
            return self.hosts.run(f"echo yes | ./restore.sh 2 {arguments}", fails=fails)
        finally:
            environment.write_text(before)

    def roles(self):
        members = json.loads(self.hosts.totora("members list --json --timeout 60"))["members"]
        return [each["role"] for each in members]


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    """The cluster has started from a SQLite file, and a second release has added the table of the cron jobs."""
    variables = block(PAGE, "ini", "store:service") + "SERVER='uvicorn web:app'\n"
    with RunningHosts(tmp_path_factory.mktemp("hosts"), variables, probe="/healthz") as hosts:
        hosts.expect_no_requests()
        (hosts.desk.folder / "final.db").unlink()
        with closing(sqlite3.connect(hosts.desk.folder / "final.db")) as db:
            db.executescript(re.search(r'tables = "(.*)"', STORE)[1])
            db.executescript("INSERT INTO books (id, title) VALUES ('1', 'Persuasion')")
        hosts.upload(1, RELEASE | {"store.py": STORE})
        hosts.upload(2, RELEASE)
        assert "books: 1" in hosts.start_with(1, block(PAGE, "sh", "final.db").splitlines()[-1])
        site = Site(hosts)
        site.on(1, "totora backup --timeout 60 before-migration.backup")
        hosts.run(block(PAGE, "sh", "./deploy.sh").splitlines()[-1])
        site.on(1, "totora finalize --timeout 60")
        yield site


def test_service_is_called_on_a_host(site):
    assert "count(*)" in site.on(2, inline(PAGE, "SELECT count(*)").replace("events", "books"))
    site.on(2, inline(PAGE, "add Emma"))
    assert {"Persuasion", "Emma"} <= set(site.titles())


def test_compose_file_migrates(site):
    command = yaml.safe_load((DEPLOY / "compose-site.yaml").read_text())["services"]["migrate"]["command"]
    # Compose turns each `$$` into `$`.
    migrate = shlex.join(command).replace("$$", "$")
    assert "migrated" in site.on(1, f"as-service env MIGRATE='echo migrated' {migrate}")


def test_deploy_sees_the_migrations_of_alembic(site):
    """Otherwise each deploy would take a snapshot, which shortens the history."""
    sql = "sql --timeout 60 --objects store:service --write"
    site.hosts.totora(f"{sql} 'INSERT INTO alembic_version VALUES (1)'")
    assert site.hosts.run(". ./common.sh; applied_migrations").strip()


def test_cron_job_runs_on_one_host(site):
    job = block(NEXT_PAGE, "text", "invoices.sh").partition(" root ")[2].partition("| logger")[0]
    outputs = [site.on(id, f"{job} || true") for id in IDS]
    assert "UNIQUE constraint failed" in "".join(outputs)
    # Midnight may let a second host run it.
    days = site.hosts.totora("sql --objects store:service 'SELECT day FROM cron_runs'")
    assert site.titles().count("Invoice") == len(re.findall(r"\d{4}-\d\d-\d\d", days)) > 0


def test_nightly_backup_becomes_a_staging_copy(site):
    """There is no fourth host, so the staging node gets another directory and port of the first."""
    site.on(1, "totora-backup; totora check-file --id $TOTORA_ID")
    site.on(1, "cp $(ls /var/backups/totora/*.backup | tail -n 1) last.backup")
    address, data = format_address(free_addresses(1)[1]), "/var/lib/totora/staging"

    export = block(NEXT_PAGE, "sh", "copy.db").splitlines()[0]
    (option,) = re.findall(r"--file-version \d+", site.on(1, f"{export} 2>&1"))
    own = f"--data {data} --id 1 --nodes 1={address}"
    as_in_start_script = f'as-service totora restore "$PWD/copy.db" --objects $SERVICE {own} --write'
    assert "give --file-version" in site.on(1, f"! {as_in_start_script} 2>&1")
    site.on(1, f"{as_in_start_script} {option}")
    ask = "totora call --timeout 60 --objects $SERVICE titles"
    assert json.loads(site.on(1, f"as-service totora run $SERVICE {own} --join -- {ask}")) == site.titles()


def test_deleted_rows_come_back(site):
    site.add("Sanditon")
    site.hosts.totora("""sql --objects store:service --write "DELETE FROM books WHERE title = 'Sanditon'" """)
    site.add("Later")
    expected = sorted([*site.titles(), "Sanditon"])
    found = site.on(1, block(BACKUP, "sh", "totora log"))
    index = json.loads(found.splitlines()[-1])["index"]
    steps = [
        block(BACKUP, "sh", "PYTHONPATH"),
        block(BACKUP, "sh", "--at 1203").replace("1203", str(index - 1)).replace("1204", str(index)),
        block(BACKUP, "sh", "rows.sql").replace("bookings", "books"),
        inline(BACKUP, "foreign_key_check"),
    ]
    site.on(1, "\n".join(steps))
    assert sorted(site.titles()) == expected


def test_backup_is_restored_with_the_role_of_each_host(site):
    expected = site.titles()
    site.on(1, block(BACKUP, "sh", "totora backup monday"))
    site.add("Lost")
    site.hosts.desk.write("environment-3", "LEARNER=yes")
    assert "The backup was taken at 20" in site.restore("monday.backup")
    assert (site.titles(), site.roles()) == (expected, ["voter", "voter", "learner"])
    assert all(list(root.glob("var/lib/totora/before-restore-*/*")) for root in site.hosts.roots.values())
    site.hosts.run("rm environment-3")
    site.hosts.totora("members promote 3 --timeout 60")


def test_restore_changes_nothing_without_a_sound_backup_and_a_confirmation(site):
    def nodes():
        return [(root / "pid").read_text() for root in site.hosts.roots.values()]

    before = nodes()
    site.hosts.run("head -c -1 before-migration.backup >damaged.backup")
    for arguments, words in (
        ("damaged.backup", "nothing was changed"),
        ("final.db", "is no backup"),
        ("", "name a backup file"),
    ):
        assert words in site.restore(arguments, fails=True)
    assert "WILL BE LOST" in site.hosts.run("echo y | ./restore.sh 2 before-migration.backup", fails=True)
    assert nodes() == before


def test_second_run_continues_a_restore_and_keeps_later_writes(site):
    """The first run fails in the migrations, and the second when the site serves. Then host 3 is lost."""
    expected = site.titles()
    site.on(1, "totora backup --timeout 60 tuesday.backup")
    assert "unfinished" in site.restore("tuesday.backup", "MIGRATE=false", fails=True)
    assert (site.hosts.roots[1] / "etc/totora/paused").exists()
    assert "a restore is unfinished" in site.hosts.run("./switch.sh 2", fails=True)
    site.hosts.run("mv certs/node-2.key .")
    assert "Adding host 2" in site.restore("tuesday.backup", fails=True)
    site.add("Kept")

    site.hosts.run("mv node-2.key certs; touch host-3/down")
    assert "--skip=3" in site.restore("tuesday.backup", fails=True)
    assert "./replace.sh 3" in site.restore("tuesday.backup --skip=3")
    assert "./replace.sh 3" in site.hosts.run("rm host-3/down; ./switch.sh 2", fails=True)
    site.hosts.run("./replace.sh 3")
    assert (sorted(site.titles()), site.roles()) == (sorted([*expected, "Kept"]), ["voter"] * 3)


def test_one_node_recovers_after_the_loss_of_the_majority(site):
    """The other hosts are only cut off from the operator, so they go on as the former cluster."""
    expected = site.settled_titles()
    assert "its log ends at" in site.on(1, block(ON_HOSTS, "sh", "stop web\ntotora recover"))
    assert "all checksums match" in site.on(1, block(guide("troubleshooting"), "sh", "totora verify"))
    *copy, recover = block(ON_HOSTS, "sh", "cp -a").splitlines()
    site.on(1, "\n".join(copy))
    assert "must be the result of" in site.restore(fails=True)
    site.on(1, recover)
    site.hosts.run("touch host-{2,3}/down")
    site.restore("--skip=2 --skip=3")
    assert "has missed a restore" in site.hosts.run("rm host-{2,3}/down; ./switch.sh 2", fails=True)
    site.hosts.run("./replace.sh 2; ./replace.sh 3")
    assert (site.titles(), site.roles()) == (expected, ["voter"] * 3)


def test_recovery_from_a_learner_finalizes_the_release(site):
    site.hosts.desk.write("environment-2", "LEARNER=yes")
    site.hosts.totora("members demote 2 --timeout 60")
    expected = site.settled_titles()
    site.on(2, block(ON_HOSTS, "sh", "stop web\ntotora recover") + block(ON_HOSTS, "sh", "cp -a"))
    site.restore(variables=inline(BACKUP_REFERENCE, "finalize"))
    assert (site.titles(), site.roles()) == (expected, ["voter", "learner", "voter"])
    site.hosts.run("rm environment-2")
    site.hosts.totora("members promote 2 --timeout 60")


def test_database_is_restored_without_its_log(site):
    expected = site.settled_titles()
    site.on(1, "systemctl stop web; mv /var/lib/totora/data /var/lib/totora/old")
    check = block(BACKUP, "sh", "PYTHONPATH") + block(BACKUP_REFERENCE, "sh", "state.sqlite").strip()
    check = check.replace("old/", "/var/lib/totora/old/")
    check = check.replace("--data data", "--data /var/lib/totora/prepared")
    site.on(1, check)
    site.on(1, f"{check} --write")
    site.restore()
    assert site.titles() == expected


def test_site_goes_back_to_an_earlier_entry(site):
    expected = site.titles()
    site.add("Mistake")
    site.on(1, "totora backup --timeout 60 --history --force monday.backup")
    found = site.on(1, "totora log --json --data monday.backup | grep Mistake")
    index = json.loads(found.splitlines()[-1])["index"]
    site.on(1, block(BACKUP_REFERENCE, "sh", "--at 1203").replace("1203", str(index - 1)))
    site.restore()
    assert site.titles() == expected


def test_backup_from_before_a_migration_gets_that_migration(site):
    site.restore("before-migration.backup")
    assert site.titles() == ["Persuasion"]
    site.hosts.totora("sql --timeout 60 --objects store:service 'SELECT day FROM cron_runs'")
