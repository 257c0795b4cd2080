"""A file such as `environment-3` makes that host small, or a learner."""

import re

import pytest

from tests.deploy.folder_host import configure
from tests.deploy.page import FOR_DJANGO, NEXT_PAGE
from tests.machinery.pages import block

pytestmark = pytest.mark.slow

SMALL = block(NEXT_PAGE, "ini", "--priority 0")
LEARNER = block(NEXT_PAGE, "ini", "LEARNER")
BALANCE = "./balance.sh 10.0.0.10 final.db final.db"


@pytest.mark.parametrize("owner", [1, 2])
def test_only_its_own_host_gets_the_variables(desk, tmp_path, owner):
    desk.write("environment", f"{FOR_DJANGO}WORKER=work")
    desk.write(f"environment-{owner}", SMALL.strip())
    desk.write("crontab", "0 3 * * * root as-service invoices\n")
    configure(desk, tmp_path / "host")
    show = 'echo "$TOTORA_ID|$WORKER|$HOST_OPTIONS|${PROBE-default}|${SERVER##*/}"'
    variables = desk.run(f". ../host/etc/totora/environment; {show}")
    assert variables.startswith(
        "1||--priority 0||\n" if owner == 1 else "1|work||default|unless-paused gunicorn "
    )
    assert ("invoices" in (tmp_path / "host/etc/cron.d/totora-jobs").read_text()) == (owner != 1)


def test_host_without_a_web_server_gets_no_requests_and_no_heavy_work(desk):
    desk.write("environment-1", SMALL)
    desk.run(BALANCE)
    assert re.findall(r"server host(\d)", (desk.folder / "balancer.cfg").read_text()) == ["2", "3"]
    desk.run("./deploy.sh 2")
    assert desk.steps("totora-backup", "MIGRATE") == ["2 totora-backup", "2 MIGRATE"]
    assert not desk.steps("target=10.0.0.1")
    assert len(desk.steps("restart-web")) == 3


def test_balancer_keeps_all_hosts_if_none_has_the_variable_server(desk):
    desk.write("environment", f"{FOR_DJANGO}SERVER=''")
    desk.run(BALANCE)
    assert re.findall(r"server host(\d)", (desk.folder / "balancer.cfg").read_text()) == ["1", "2", "3"]


def test_replacement_adds_a_learner_only_if_its_host_is_one(desk):
    desk.write("environment-3", LEARNER)
    for id in 2, 3:
        desk.run(f"./replace.sh {id}")
        assert bool(desk.steps("--learner")) == (id == 3)


@pytest.mark.parametrize("command", ["FAILING='3 *' ./replace.sh 2", "./replace.sh 2 --skip=3"])
def test_absent_learner_does_not_block_the_replacement_of_a_voter(desk, command):
    desk.write("environment-3", LEARNER)
    assert "Host 3 is left out" in desk.run(command)
    assert desk.steps("install.sh", "members add 2") == ["1 install.sh", "2 install.sh", "1 members add 2"]


def test_replacement_first_stops_all_nodes_that_have_missed_a_restore(desk):
    """They could form the former cluster, or get the commands that are meant for the restored one."""
    desk.run("echo yes | ./restore.sh 1 final.db --skip=2 --skip=3")
    desk.run("./replace.sh 2")
    assert desk.steps("before-restore", "members remove") == [
        "2 before-restore",
        "3 before-restore",
        "1 members remove",
    ]
    desk.run("./replace.sh 3")
    assert not desk.steps("before-restore")


def test_replacement_names_its_host_if_that_is_unreachable(desk):
    assert "host 2 is unreachable" in desk.run("FAILING='2 *' ./replace.sh 2", code=1)
    assert not desk.steps("install.sh", "members")


def test_first_start_takes_the_vote_of_a_learner(desk):
    desk.write("environment-3", LEARNER)
    desk.run("./start.sh --empty")
    assert desk.steps("members demote", "demote 3") == ["1 members demote", "1 demote 3"]


def test_learner_does_not_count_towards_the_majority_that_must_remain(desk):
    desk.write("environment-3", LEARNER)
    assert "majority" in desk.run("./switch.sh 1 --skip=1", code=1)


@pytest.mark.parametrize(
    ("name", "line", "words"),
    [
        ("environment-3", "export SERVER=", "line 1 of environment-3 must be"),
        ("environment-3", "SERVER=''\r\n", "carriage return"),
        ("environment-3", "SERVICE=other:service", "all hosts share"),
        ("environment-3", "NIGHTLY_BACKUP=0", "yes or no"),
        ("environment-4", "SERVER=", "belongs to no node"),
        ("environment", f"{FOR_DJANGO}LEARNER=yes", "all hosts are learners"),
    ],
    ids=range(6),
)
def test_slip_is_refused_before_any_host_is_contacted(desk, name, line, words):
    desk.write(name, line)
    assert words in desk.run("./switch.sh 1", code=1)
    assert not desk.times_of("")
