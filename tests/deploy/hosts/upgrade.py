"""Takes a Django site that the scripts of 0.18.0 have installed through the changes of a later year, under writes.

Release 1 has totora 0.18.0 on Debian's Python. Release 2 has this checkout on the default Python, whose SQLite is newer.
Release 3 also drops a column that the others read.
"""

import json
import os
import subprocess
from typing import Final

from support.waiting import eventually_in_thread
from tests.deploy.hosts.load import WAIT_S, Load
from tests.deploy.hosts.machines import (
    DEBIANS_PYTHON,
    DEFAULT_PYTHON,
    DESK,
    IDS,
    Reader,
    hosts,
    is_ready,
    leader,
    on,
    say,
)
from tests.deploy.hosts.projects import REQUIREMENT, Django
from tests.deploy.hosts.steps import FOR_TEST, wait_until_ready
from tests.deploy.page import NEXT_PAGE
from tests.machinery.pages import ROOT, block, guide

FORMER_REQUIREMENT: Final = "./totora-0.18.0-py3-none-any.whl[cli,speed,django]\n"
NOTE: Final = "    note = models.TextField(null=True)\n"
JOB: Final = "sleep 3000"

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


def start_with_former_scripts(reader, project):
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
    reader.write("environment", project.environment + FOR_TEST)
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
    reader.write("~/shop/.python-version", "3.11\n")
    assert "on Python 3.11." in reader.type("./upload.sh same ~/shop")
    on(1, "test ! -e /srv/pythons")

    reader.use_python(DEFAULT_PYTHON)
    reader.type("rm ~/shop/totora-*; pip wheel --no-deps --wheel-dir ~/shop ~/totora")
    reader.replace("~/shop/requirements.txt", FORMER_REQUIREMENT, project.with_extras(REQUIREMENT))
    reader.run("(cd ~/shop; pip install -r requirements.txt)")
    assert "requires a different Python" in reader.type("./upload.sh 2 ~/shop", fails=True)
    reader.run("rm ~/shop/.python-version")
    assert "on Python 3.15." in reader.type("./upload.sh 2 ~/shop")
    assert on(2, "as-service -C /srv/releases/2 python -m django --version").startswith("6.")
    reader.replace("~/shop/shop/models.py", NOTE, "")
    reader.run("(cd ~/shop; totora run totora.django:service --dev -- python manage.py makemigrations)")
    reader.type("./upload.sh 3 ~/shop")
    assert len(on(3, "ls /srv/pythons").split()) == 1


def upgrade_and_go_back(reader, load):
    with load.during("refusing a migration while 0.18.0 runs", is_planned=True):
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
    assert set(map(interpreter_of_node, IDS)) == {"/usr/bin/python3.11"}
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


def replace_host_and_add_learner(reader, load):
    with load.during("the replacement of a host"):
        hosts("cut", 2)
        hosts("wipe", 2)
        hosts("up", 2, 4)
        reader.type("./replace.sh 2")
    reader.replace("environment", "3=10.0.0.3:7000", "3=10.0.0.3:7000,4=10.0.0.4:7000")
    reader.write("environment-4", block(NEXT_PAGE, "ini", "LEARNER"))
    with load.during("adding a learner", is_planned=True):
        reader.type(block(NEXT_PAGE, "sh", "replace.sh 4"))
        assert "Installing" not in reader.type("./upload.sh 4 ~/shop")
        reader.type("./deploy.sh 4")
    wait_until_ready(4)
    members = json.loads(on(1, "as-service totora members list --json"))["members"]
    assert {each["id"]: each["role"] for each in members} == {
        1: "voter",
        2: "voter",
        3: "voter",
        4: "learner",
    }
    expect_own_python((*IDS, 4))
    assert programs_on(4) == set()
    expect_same_rows()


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
    reader = Reader(DEBIANS_PYTHON)
    project = Django(reader)
    load = start_with_former_scripts(reader, project)
    upload_new_releases(reader, project)
    upgrade_and_go_back(reader, load)
    make_host_3_small(reader, load)
    deploy_with_a_pause(reader, load)
    replace_host_and_add_learner(reader, load)
    read_the_copy(load)
    for id in *IDS, 4, DESK:
        hosts("wipe", id)
    say(f"upgrade: passed, with {len(load.acknowledged)} acknowledged writes")
