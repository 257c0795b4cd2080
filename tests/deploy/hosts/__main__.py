"""Upgrades a cluster, and then follows the page for each kind of project. `tools/hosts.sh test` runs this.

Arguments choose among these runs.
"""

import json
import re
import sys
from functools import partial

from support.waiting import eventually_in_thread
from tests.deploy.hosts.installer import check_installer
from tests.deploy.hosts.load import WAIT_S, Load
from tests.deploy.hosts.machines import DESK, IDS, Reader, hosts, is_ready, leader, on, say
from tests.deploy.hosts.pause import measure_pauses
from tests.deploy.hosts.projects import PROJECTS
from tests.deploy.hosts.steps import (
    BACKUPS,
    FOR_TEST,
    create_old_server,
    expect_local_reads,
    restore_command,
    wait_until_ready,
)
from tests.deploy.hosts.upgrade import upgrade
from tests.deploy.page import COMMANDS, NEXT_PAGE
from tests.machinery.pages import block, guide

FAILING = "WAIT_S=30\n"


def expect_release(load, edition, hall, workers=IDS):
    """The balancer takes the hosts in turn."""
    assert [load.get("/about") for _ in range(6)] == [["https", edition, hall]] * 6
    expected = {f"{edition} /srv/releases/{edition}"}
    report = "systemctl is-active --quiet totora-worker && cat ~totora/worker || true"
    eventually_in_thread(
        "the workers run it", lambda: {on(id, report) for id in workers} == expected, WAIT_S, every_s=1
    )


def add_cron_job(reader):
    """The line of the page, but for every minute."""
    on(
        1,
        "as-service totora sql --write",
        stdin=block(NEXT_PAGE, "sql", "cron_runs") + "; CREATE TABLE invoices (day)",
    )
    reader.write("crontab", block(NEXT_PAGE, "text", "logger").replace("0 3", "* *").strip())


def expect_one_cron_run():
    def was_refused(id):
        return "UNIQUE constraint failed" in on(id, "journalctl -t invoices")

    eventually_in_thread("each host has tried the job", lambda: all(map(was_refused, IDS)), WAIT_S, every_s=2)
    runs = "SELECT 'runs=' || count(*) AS n FROM invoices GROUP BY day"
    assert set(re.findall(r"runs=(\d+)", on(1, f'as-service totora sql "{runs}"'))) == {"1"}


def start(reader, project):
    """From the file to the balancer. Returns the load, and the command that has started the cluster."""
    project.create()
    create_old_server(reader)
    reader.remaining[0] = project.with_extras(reader.remaining[0])
    reader.follow("pip wheel")
    project.prepare()
    reader.follow("totora certs")
    reader.write("environment", project.environment + FOR_TEST)
    assert "./upload.sh" in reader.type("./start.sh ~/shop/db.sqlite3", fails=True)
    upload, _ = reader.follow("upload.sh")
    reader.type(upload)
    assert "needs a new name" in reader.type(f"touch ~/shop/page.html; {upload}", fails=True)
    on(1, "test ! -e /srv/shop/page.html; systemctl start totora-backup; test ! -e alert")

    reader.run("sqlite3 ~/other.db 'CREATE TABLE bookings (guest)'")
    assert "name a SQLite file" in reader.type("./start.sh ~/shop/wrong.sqlite3", fails=True)
    assert "has no rows" in reader.type("./start.sh ~/other.db", fails=True)
    assert "never started" in reader.type("./switch.sh 1", fails=True)
    command, printed = reader.follow("start.sh")
    assert "\nbookings: 1\n" in printed
    for id in IDS:
        folders = "/etc/totora /srv /usr/local/sbin"
        assert on(id, f"as-service find {folders} -writable") == "", "root runs or loads these files"

    reader.run(f"totora certs --dir ~/site site=10.0.0.{DESK}; cp ~/site/site.* .")
    balance, _ = reader.follow("balance.sh")
    load = Load(reader.run("cat ~/site/ca.pem"), ["Anna"])
    with load.during("running the first commands again", is_planned=True):
        for other in "~/shop/db.sqlite3", "--empty":
            assert "other or unknown data" in reader.type(f"./start.sh {other}", fails=True)
        for each in COMMANDS[COMMANDS.index(command) - 2 :][:3]:  # They fetch the file again.
            printed = reader.type(each)
        assert "keeps its data" in printed
        assert "\nbookings: 1\n" in printed
        reader.type(balance)
        reader.type(balance.replace("site.key", "certs/node-1.key"), fails=True)
        on(DESK, "haproxy -c -f /etc/haproxy/haproxy.cfg")
    expect_release(load, 1, None)
    return load, command


def back_up(reader):
    reader.follow("totora-alert")
    assert "A backup or check has failed on host1" in on(1, "cat alert")

    say("the timer takes a backup, and removes an old one")
    old, recent = (f"{BACKUPS}/2020-01-0{day}T030000Z.backup" for day in (1, 2))
    on(2, f"mkdir -p {BACKUPS}; touch -d '16 days ago' {old}; touch -d '13 days ago' {recent}")
    on(
        2,
        "systemctl stop totora-backup.timer; touch -d '2 days ago' /var/lib/systemd/timers/stamp-totora-backup.timer",
    )
    delay = "/run/systemd/system/totora-backup.timer.d"
    on(2, f"mkdir {delay}; printf '[Timer]\\nRandomizedDelaySec=0\\nAccuracySec=1\\n' >{delay}/now.conf")
    on(
        2,
        "systemctl daemon-reload; systemctl is-enabled totora-backup.timer; systemctl start totora-backup.timer",
    )
    eventually_in_thread("it is removed", lambda: old not in on(2, f"ls {BACKUPS}/*"), WAIT_S, every_s=1)
    state = "systemctl show --value -p ActiveState totora-backup"
    eventually_in_thread("the checks pass", lambda: "inactive" in on(2, state), WAIT_S, every_s=1)
    kept, new = on(2, f"ls {BACKUPS}/*").split()
    assert kept == recent
    on(2, f"/opt/totora/bin/totora backup --verify {new}; test ! -e alert")

    say("a backup fails")
    on(2, f"mv {BACKUPS} saved; touch {BACKUPS}; ! systemctl start totora-backup")
    eventually_in_thread("it is reported", lambda: BACKUPS in on(2, "cat alert || true"), WAIT_S, every_s=1)
    on(2, f"rm {BACKUPS}; mv saved {BACKUPS}")


def cut_power(load):
    with load.during("the leader's power cut"):
        id = leader()
        say(f"cutting the power of host {id}")
        hosts("cut", id)
        load.wait_for_writes()
        hosts("up", id)
        wait_until_ready(id)


def deploy_and_go_back(reader, project, load):
    project.add_column()
    add_cron_job(reader)
    reader.follow("upload.sh")
    with load.during("the deploy", is_planned=True, uploaders=3):
        reader.follow("deploy.sh")
    expect_local_reads(load)
    expect_release(load, 2, "main")

    reader.write("environment", project.with_another_database + FOR_TEST + FAILING)
    with load.during("a deploy with another database"):
        assert "stopped at host 1" in reader.type("./deploy.sh 2", fails=True)
        guests = "curl -sf 127.0.0.1:8000/guests || true"
        eventually_in_thread(
            "its server has an empty database", lambda: on(1, guests) == "[]", WAIT_S, every_s=1
        )
        assert on(1, "curl -s -o /dev/null -w '%{http_code}' 127.0.0.1:8000/healthz") == "500"
        assert not is_ready(1)
    expect_release(load, 2, "main")

    reader.write("environment", project.environment + FOR_TEST)
    with load.during("going back", is_planned=True):
        reader.follow("switch.sh")
    expect_release(load, 1, None)


def replace_host(reader, load, start_command):
    with load.during("the replacement of a host"):
        hosts("cut", 2)
        hosts("wipe", 2)
        hosts("up", 2)
        assert "./replace.sh 2" in reader.type(start_command, fails=True)
        reader.type("./replace.sh 3")  # The wrong host is ready, so it stays as it is.
        replace, _ = reader.follow("replace.sh")
        reader.type(replace)
    assert on(2, "as-service totora members list --timeout 60").count("voter") == 3
    assert on(2, "ls /srv/releases; readlink /srv/shop").split() == ["1", "2", "/srv/releases/1"]
    on(2, "bash -l -c 'totora compare'")
    expect_release(load, 1, None)
    expect_one_cron_run()

    say("the new host makes the majority")
    with load.during("another power cut"):
        hosts("cut", 1)
    on(2, "bash -l -c 'totora export --sqlite plain.db'")
    load.compare(on(2, "sqlite3 plain.db 'SELECT guest FROM bookings'").split())


def type_block(reader, page, words):
    """Type a block of a page. Returns its output."""
    return "".join(map(reader.type, block(page, "sh", words).splitlines()))


def deploy_without_host_1(reader, project, load):
    def nodes():
        return [on(id, "systemctl show -p MainPID web") for id in (2, 3)]

    assert "--skip=1" in reader.type("./switch.sh 2", fails=True)
    project.raise_edition(3)
    before = nodes()
    with load.during("a deploy while a host is down", is_planned=True):
        assert "Node 2 still uses release 1" in type_block(reader, guide("members"), "--skip=1")
    assert nodes() == before
    hosts("up", 1)
    wait_until_ready(1)
    with load.during("the return of that host", is_planned=True):
        expect_release(load, 3, "main", workers=(2, 3))
        assert "Host 1 may serve again" in type_block(reader, guide("members"), "switch.sh")
    expect_release(load, 3, "main")
    expect_local_reads(load)  # So host 1 gets requests again.


def restore_across_a_migration(reader, load):
    """The backup lacks a column of release 3. Host 1 is new, and host 2 has missed that release."""
    say("restoring the first backup")
    on(1, f"set -- {BACKUPS}/*; cp $1 monday.backup")
    reader.run("scp 10.0.0.1:monday.backup .; cp monday.backup ~")
    hosts("wipe", 1)
    hosts("up", 1)
    on(2, "ln -sfT /srv/releases/1 /srv/shop")
    assert "The site serves" in reader.type(restore_command(3))
    expect_release(load, 3, "main")
    assert load.get("/guests") == ["Anna"]


def restore_on_new_hosts(reader, load):
    say("losing all hosts")
    for id in IDS:
        hosts("wipe", id)
    hosts("up", *IDS)
    assert "./upload.sh 1" in reader.type(restore_command(1), fails=True)
    reader.type("./upload.sh 1 ~/shop")
    reader.type(restore_command(1))
    assert load.request("GET", "/guests") == ["Anna"], "the script ends when the site serves"


def stage_on_one_host(reader, project):
    reader.run("cp -r ~/totora/deploy ~/staging; cd ~/staging; totora certs node-1")
    reader.run("cp ~/monday.backup last.backup")
    for id in IDS:
        hosts("wipe", id)
    hosts("up", 1)
    reader.write(
        "environment", f"{project.environment}{FOR_TEST}TOTORA_NODES=' 1=10.0.0.1:7000, '\nWORKER=\n"
    )
    type_block(reader, NEXT_PAGE, "copy.db")
    project.raise_edition(4)
    reader.type("./upload.sh 2 ~/shop")
    for command, edition in ("./deploy.sh 2 --web-only", 4), ("./deploy.sh 1", 3):
        reader.type(command)
        assert json.loads(on(1, "curl -s 127.0.0.1:8000/about")) == ["http", edition, "main"]
    assert on(1, "systemctl show --value -p ActiveState totora-worker") == "inactive\n"


def lose_all_data(reader, start_command):
    """Neither the command of the first start nor a start of the units gives a cluster."""
    for id in IDS:
        on(id, "systemctl stop web; rm -r /var/lib/totora/data")
    assert "restore a backup" in reader.type(start_command, fails=True)
    assert "restore a backup" in reader.type("./start.sh --empty", fails=True)
    for id in IDS:
        on(id, "journalctl --rotate; journalctl --vacuum-time=1us; systemctl start web")
    eventually_in_thread(
        "the empty nodes wait",
        lambda: all("it is no member yet" in on(id, "journalctl -u web") for id in IDS),
        WAIT_S,
        every_s=1,
    )
    assert not any(map(is_ready, IDS))


def start_again_without_data(reader, load):
    """The way to discard a trial. The first start fails, because a variable is wrong on all hosts."""
    for id in IDS:
        on(id, "systemctl stop web; rm -r /var/lib/totora/data")
    reader.append("environment", "SERVER=false\n" + FAILING)
    assert "stopped at host 1" in reader.type("rm started; ./start.sh --empty", fails=True)
    reader.replace("environment", "SERVER=false\n" + FAILING, "")
    reader.type("./switch.sh 1")
    reader.type("./start.sh --empty")
    eventually_in_thread("the site is empty", lambda: load.request("GET", "/guests") == [], WAIT_S, every_s=1)
    for id in IDS:
        assert "--join" in on(id, "ps -o args= $(systemctl show web --value -p MainPID)")


def follow_page(kind):
    say(f"{kind}: booting the hosts")
    hosts("up")
    reader = Reader()
    project = PROJECTS[kind](reader)
    load, start_command = start(reader, project)
    back_up(reader)
    cut_power(load)
    deploy_and_go_back(reader, project, load)
    replace_host(reader, load, start_command)
    assert reader.remaining == [], "the test types every command of the page"
    deploy_without_host_1(reader, project, load)
    restore_across_a_migration(reader, load)
    lose_all_data(reader, start_command)
    start_again_without_data(reader, load)
    restore_on_new_hosts(reader, load)
    stage_on_one_host(reader, project)
    for id in *IDS, DESK:
        hosts("wipe", id)
    say(f"{kind}: passed, with {len(load.acknowledged)} acknowledged writes")


if __name__ == "__main__":
    runs = {"installer": check_installer, "upgrade": upgrade, "pause": measure_pauses}
    runs |= {kind: partial(follow_page, kind) for kind in PROJECTS}
    if not set(sys.argv[1:]) <= runs.keys():
        sys.exit(f"the runs are {', '.join(runs)}")
    for name in sys.argv[1:] or runs:
        runs[name]()
