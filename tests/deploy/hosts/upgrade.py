"""Takes a Django site that the scripts of 0.19.0 have installed through the changes of a later year, under writes.

Release 1 has totora 0.19.0 and Debian's SQLite. Release 2 has this checkout and the default Python, whose SQLite is newer.
Release 3 also drops a column that the others read.
"""

import json
import os
import subprocess
from typing import Final

from support.waiting import eventually_in_thread
from tests.deploy.hosts.load import WAIT_S, Load
from tests.deploy.hosts.machines import (
    DESK,
    IDS,
    WITH_OLDER_SQLITE,
    Reader,
    hosts,
    is_ready,
    leader,
    on,
    say,
)
from tests.deploy.hosts.projects import REQUIREMENT, Django
from tests.deploy.hosts.steps import BACKUPS, FOR_TEST, restore_command, wait_until_ready
from tests.deploy.page import NEXT_PAGE
from tests.machinery.pages import ROOT, block, guide

FORMER_REQUIREMENT: Final = "./totora-0.19.0-py3-none-any.whl[cli,speed,django]\n"
NOTE: Final = "    note = models.TextField(null=True)\n"
JOB: Final = "sleep 3000"
OLDER_SQLITE: Final = f"HOST_PYTHON={WITH_OLDER_SQLITE}\n"

_COMPUTE_PRICES: Final = """
import random
from django.db import transaction
from django.db.models.signals import post_save

def compute_price(**_):
    with transaction.atomic(), connection.cursor() as cursor:
        price = random.randrange(100_000) / 100
        cursor.execute("INSERT INTO prices (half) VALUES (round(%s / 2, 2)) RETURNING half, rowid", [price])
        cursor.execute("UPDATE prices SET answered = %s WHERE rowid = %s", cursor.fetchone())

post_save.connect(compute_price, Booking)
"""
"""Each booking stores a value that differs between versions of SQLite, beside the value that the caller was given."""

_STAY_IN_MIGRATION: Final = """
import pathlib, time

def stay(_, editor):
    while pathlib.Path("/tmp/stay").exists():
        pathlib.Path("/tmp/migrating").touch()
        editor.execute("SELECT 1")
        time.sleep(0.5)

Migration.operations.append(migrations.RunPython(stay))
"""
"""While the file /tmp/stay exists, the migration of release 3 keeps its transaction open, with the column dropped."""


def start_with_former_scripts(reader, project, variables=""):
    paths = "src", "deploy", "tools", "pyproject.toml", "README.md", "LICENSE"
    archive = subprocess.run(
        ["git", "archive", os.environ["FORMER_COMMIT"], *paths], cwd=ROOT, capture_output=True, check=True
    )
    subprocess.run(
        [ROOT / "tools/hosts.sh", "on", str(DESK), "mkdir former; tar -xC former"],
        input=archive.stdout,
        check=True,
    )
    project.create()
    reader.append("~/shop/shop/models.py", NOTE)
    reader.run("(cd ~/shop; python manage.py makemigrations; python manage.py migrate)")
    reader.run(
        "sqlite3 ~/shop/db.sqlite3 'CREATE TABLE prices (half, answered)'; mv ~/shop/db.sqlite3 ~/final.db"
    )
    reader.type("pip install ~/'former[cli,certs,django]'; pip wheel --no-deps --wheel-dir ~/shop ~/former")
    project.prepare()
    reader.replace("~/shop/requirements.txt", project.with_extras(REQUIREMENT), FORMER_REQUIREMENT)
    reader.append("~/shop/shop/urls.py", _COMPUTE_PRICES)
    # Writes pause once during an upgrade of SQLite, and on shared cores that may exceed the default of 5 s.
    reader.append("~/shop/shop/settings.py", "DATABASES['default']['OPTIONS']['timeout'] = 45\n")
    reader.run("cp -r ~/former/deploy ~/cluster; cd ~/cluster; totora certs node-1 node-2 node-3 node-4")
    reader.run(f"totora certs --dir ~/site site=10.0.0.{DESK}; cp ~/site/site.* .")
    reader.write("environment", project.environment + FOR_TEST + variables)
    reader.write("crontab", f"* * * * * root as-service {JOB}\n")
    for command in (
        "./upload.sh 1 ~/shop",
        "./start.sh ~/final.db",
        "./balance.sh 10.0.0.10 site.pem site.key",
    ):
        reader.type(command)
    return Load(reader.run("cat ~/site/ca.pem"), ["Ann"])


def interpreter_of_node(id):
    return on(id, "readlink /proc/$(systemctl show --value -p MainPID web)/exe").strip()


def expect_own_python(ids=IDS):
    (interpreter,) = set(map(interpreter_of_node, ids))
    assert interpreter.startswith("/srv/pythons/3.15.")


def expect_same_rows():
    on(1, "as-service totora compare --timeout 300")
    query = "SELECT 'changed=' || total(half != answered) AS n FROM prices"
    assert "changed=0.0" in on(1, f'as-service totora sql --timeout 60 "{query}"')


def programs_on(id):
    """Which of the site's programs run on this host. The command of the node names the server, but runs in totora."""
    lines = on(id, "ps -u totora -o args= || true").splitlines()
    words = {"server": "bin/gunicorn", "worker": "worker.py", "job": JOB}
    return {name for name, word in words.items() if any(word in line for line in lines)}


def wait_for_programs(ids):
    def all_run():
        return all(programs_on(id) == {"server", "worker", "job"} for id in ids)

    eventually_in_thread("servers, workers and cron jobs run", all_run, WAIT_S, every_s=2)


def upload_new_releases(reader, project):
    reader.type("cp -r ~/totora/deploy/. ~/cluster")
    reader.replace("environment", OLDER_SQLITE, "")
    assert "with SQLite 3.40." in reader.type("./upload.sh same ~/shop")
    on(1, "test ! -e /srv/pythons")

    reader.type("rm ~/shop/totora-*; pip wheel --no-deps --wheel-dir ~/shop ~/totora")
    reader.replace("~/shop/requirements.txt", FORMER_REQUIREMENT, project.with_extras(REQUIREMENT))
    reader.run("(cd ~/shop; pip install -r requirements.txt)")
    assert "needs a new name" in reader.type("./upload.sh same ~/shop --newer-python", fails=True)
    assert "with SQLite 3.40." not in reader.type("./upload.sh 2 ~/shop --newer-python")
    reader.replace("~/shop/shop/models.py", NOTE, "")
    reader.run("(cd ~/shop; totora run totora.django:service --dev -- python manage.py makemigrations)")
    reader.append("~/shop/shop/migrations/0003_*.py", _STAY_IN_MIGRATION)
    reader.type("./upload.sh 3 ~/shop --newer-python")
    assert len(on(3, "ls /srv/pythons").split()) == 1


def upgrade_and_go_back(reader, load):
    with load.during("refusing a migration while 0.19.0 runs", is_planned=True):
        printed = reader.type("./deploy.sh 3", fails=True)
    assert "bookings.note is missing" in printed
    assert "--pause" in printed
    with load.during("the upgrade", is_planned=True):
        reader.type("./deploy.sh 2")
    expect_own_python()
    expect_same_rows()

    with load.during("going back to the older SQLite"):
        assert "add --pause" in reader.type("./switch.sh 1", fails=True)
        reader.type("./switch.sh 1 --pause")
    assert load.statuses == {200, 503}
    assert set(map(interpreter_of_node, IDS)) == {f"{WITH_OLDER_SQLITE}3.15"}
    expect_same_rows()
    with load.during("the second upgrade", is_planned=True):
        reader.type("./deploy.sh 2")
    expect_same_rows()


def make_host_3_small(reader, load):
    reader.append("environment", block(NEXT_PAGE, "ini", "--priority 10"))
    reader.write("environment-3", block(NEXT_PAGE, "ini", "--priority 0"))
    with load.during("making host 3 small", is_planned=True):
        for command in block(NEXT_PAGE, "sh", "balance.sh").splitlines():
            assert "cannot use" not in reader.type(command)
    assert "host3" not in on(DESK, "cat /etc/haproxy/haproxy.cfg")
    assert programs_on(3) <= {"job"}, "only a job from before the change may still run"
    assert JOB not in on(3, "cat /etc/cron.d/totora-jobs")
    on(3, "systemctl start totora-backup; test ! -e /var/backups/totora")
    on(1, "as-service totora transfer 3 || true")
    eventually_in_thread("a large host leads", lambda: leader() != 3, WAIT_S, every_s=2)


def interrupt_migration(reader, load, command, interruption):
    """The migration outlives the script. No script works beside it, and the advised command undoes it."""

    def wait_for(what, id, test):
        eventually_in_thread(what, lambda: on(id, f"! {test} || echo yes"), WAIT_S, every_s=1)

    with load.during(f"an interrupted {command}"):
        on(1, "rm -f /tmp/migrating; touch /tmp/stay")
        # As at a terminal, the script has a process group of its own, and does not ignore Ctrl-C.
        script = f"echo $$ >~/group; env --default-signal=INT {command}; touch ~/ended"
        reader.type(f"rm -f ~/ended; setsid -f bash -c 'trap : INT; {script}' >~/printed 2>&1")
        wait_for("the migration runs", 1, "test -e /tmp/migrating")
        on(*interruption)
        wait_for("the script has ended", DESK, "test -e ~/ended")
        printed = on(DESK, "cat ~/printed")
        assert "A migration still runs on host 1" in printed, printed
        for each in "./switch.sh 2", "./switch.sh 2 --skip=1", "./deploy.sh 2", "./replace.sh 3":
            assert "A migration still runs on host 1" in reader.type(each, fails=True)
        reader.type(printed.splitlines()[-1].strip())
        wait_for("the migration has ended", 1, "flock -n /run/totora-migration true")
        on(1, "rm /tmp/stay")
        reader.type("./switch.sh 2")
    on(1, "as-service totora sql 'SELECT count(note) FROM bookings'")


def interrupt_migrations(reader, load):
    ctrl_c = DESK, "kill -INT -$(cat ~/group)"
    end_connection = 1, "kill -KILL $(ps -o ppid= -p $(cat /run/totora-migration))"
    for interruption in ctrl_c, end_connection:
        interrupt_migration(reader, load, "./deploy.sh 3 --pause", interruption)


def deploy_with_a_pause(reader, load):
    def nodes():
        return [on(id, "systemctl show -p MainPID web") for id in IDS]

    failing = "MIGRATE='python manage.py migrate && false'\n"
    wait_for_programs((1, 2))
    before = nodes()
    with load.during("a deploy with a pause"):
        reader.append("environment", failing)
        printed = reader.type("./deploy.sh 3 --pause", fails=True)
        assert "host 2: paused, with release 2" in printed
        assert "may have run in part" in printed
        assert nodes() == before
        assert [programs_on(id) for id in IDS] == [set()] * 3

        say("cutting the power of a paused host")
        hosts("cut", 2)
        hosts("up", 2)
        on(2, f"as-service totora health --live --wait {WAIT_S}; ! systemctl is-active --quiet cron")
        assert "have broken release 2" in reader.type("./switch.sh 2", fails=True)
        assert programs_on(2) == set()
        assert not is_ready(2)

        reader.replace("environment", failing, "")
        reader.type("./deploy.sh 3 --pause")
    assert load.statuses == {200, 503}
    wait_for_programs((1, 2))
    assert "have broken release 2" in reader.type("./switch.sh 2", fails=True)


def expect_roles():
    members = json.loads(on(1, "as-service totora members list --json"))["members"]
    assert {each["id"]: each["role"] for each in members} == dict.fromkeys(IDS, "voter") | {4: "learner"}


def add_learner(reader, load):
    hosts("up", 4)
    reader.replace("environment", "3=10.0.0.3:7000", "3=10.0.0.3:7000,4=10.0.0.4:7000")
    reader.write("environment-4", block(NEXT_PAGE, "ini", "LEARNER"))
    with load.during("adding a learner", is_planned=True):
        reader.type(block(NEXT_PAGE, "sh", "replace.sh 4"))
        assert "Installing" not in reader.type("./upload.sh 4 ~/shop")
        reader.type("./deploy.sh 4")
    wait_until_ready(4)
    expect_roles()
    expect_own_python((*IDS, 4))
    assert programs_on(4) == set()
    expect_same_rows()


def replace_voter_beside_dead_learner(reader, load):
    with load.during("the replacement of a voter while the learner is down"):
        hosts("cut", 4)
        hosts("wipe", 2)
        hosts("up", 2)
        assert "Host 4 is left out" in reader.type("./replace.sh 2")
    hosts("up", 4)
    wait_until_ready(4)
    expect_roles()
    expect_same_rows()


def restore_with_learner(reader, load):
    """Host 2 is down, and the first run fails when the restored node already serves."""
    on(1, f"totora-backup; cp $(ls {BACKUPS}/* | tail -n 1) monday.backup")
    reader.run("scp 10.0.0.1:monday.backup .; head -c -1 monday.backup >damaged.backup")
    saved = list(load.get("/guests"))
    with load.during("restores that do not begin", is_planned=True):
        assert "nothing was changed" in reader.type("echo yes | ./restore.sh 4 damaged.backup", fails=True)
        assert "WILL BE LOST" in reader.type("./restore.sh 4 monday.backup", fails=True)
    hosts("cut", 2)
    assert "--skip=2" in reader.type(restore_command(4), fails=True)

    override = "/run/systemd/system/web.service.d"
    on(3, f"mkdir {override}; printf '[Service]\\nExecStartPre=false\\n' >{override}/fail.conf")
    assert "The restore is unfinished" in reader.type(restore_command(4, "--skip=2"), fails=True)
    on(3, f"rm -r {override}")
    load.acknowledged, load.unanswered = saved, []
    with load.during("the second run of the restore"):
        assert "Continuing" in reader.type(restore_command(4, "--skip=2"))

    hosts("up", 2)
    with load.during("the return of host 2 with its former data", is_planned=True):
        assert "./replace.sh 2" in reader.type("./switch.sh 4", fails=True)
        assert "Host 2 may serve again" in reader.type("./replace.sh 2")
    expect_roles()
    wait_for_programs((1, 2))
    expect_same_rows()
    on(1, "as-service totora status --check --timeout 60")
    for id in 1, 3, 4:
        on(id, "ls /var/lib/totora/before-restore-*/machine/state.sqlite")


def read_the_copy(load):
    """Another user reads the learner's file as the page says, also after a restart, and can do nothing else."""
    page, data = guide("read-only-copy"), "/var/lib/totora/data"
    count = block(page, "sh", "-readonly").strip().replace("orders", "bookings")
    expected = f"{len(load.get('/guests'))}\n"

    def as_reader(command, **options):
        return on(
            4, "setpriv --reuid dashboard --regid dashboard --clear-groups sh", stdin=command, **options
        )

    def wait_for_all_rows():
        eventually_in_thread(
            "the copy has all rows", lambda: as_reader(f"{count} || true") == expected, WAIT_S, every_s=1
        )

    on(4, "useradd dashboard")
    as_reader(count, fails=True)
    on(4, block(page, "sh", "chgrp"))
    wait_for_all_rows()
    on(4, "systemctl restart web")
    wait_for_all_rows()
    assert "readonly" in as_reader(f"sqlite3 {data}/machine/state.sqlite 'DELETE FROM bookings'", fails=True)
    as_reader(f"ls {data}", fails=True)


def upgrade():
    say("upgrade: booting the hosts")
    hosts("up")
    reader = Reader()
    project = Django(reader)
    load = start_with_former_scripts(reader, project, OLDER_SQLITE)
    upload_new_releases(reader, project)
    upgrade_and_go_back(reader, load)
    make_host_3_small(reader, load)
    interrupt_migrations(reader, load)
    deploy_with_a_pause(reader, load)
    add_learner(reader, load)
    replace_voter_beside_dead_learner(reader, load)
    read_the_copy(load)
    restore_with_learner(reader, load)
    for id in *IDS, 4, DESK:
        hosts("wipe", id)
    say(f"upgrade: passed, with {len(load.acknowledged)} acknowledged writes")
