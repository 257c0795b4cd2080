"""Which hosts the scripts restart, and which of them the balancer uses."""

import json
import re

import pytest

from tests.deploy.page import FOR_DJANGO
from totora.config import checked_nodes

pytestmark = pytest.mark.slow

BALANCE = "./balance.sh 10.0.0.10 final.db final.db"


def disabled(desk):
    return re.findall(r"server host(\d) \S+ disabled\n", (desk.folder / "balancer.cfg").read_text())


@pytest.mark.parametrize(
    "nodes",
    ["' 2=a:1, 1=b:1 '", ",01=a:1,,2=b:1,", "1=[::1]:1,2=[fe80::1%eth0]:1", "'1=a:1,\t3=b_c.example.:1'"],
)
def test_scripts_read_a_list_of_nodes_like_totora(desk, nodes):
    desk.write("environment", f"{FOR_DJANGO}TOTORA_NODES={nodes}")
    desk.run("./switch.sh 1")
    hosts = {host for host, _ in checked_nodes(nodes.strip("'")).values()}
    assert set((desk.folder / "contacted").read_text().splitlines()) == hosts


@pytest.mark.parametrize("remedy", ["./switch.sh 2", "./deploy.sh 2 --web-only", "./replace.sh 1"])
def test_skipped_host_serves_only_after_its_switch(desk, remedy):
    desk.run(BALANCE)
    printed = desk.run("export FAILING='1 *'; ./upload.sh 2 --skip=1 && ./deploy.sh --skip=1 2")
    assert "Node 2 still uses release 1" in printed
    assert [len(desk.times_of(each)) for each in ("MIGRATE", "restart-server", "restart-web")] == [1, 2, 0]
    assert disabled(desk) == ["1"]
    desk.run(f"{BALANCE}; ./switch.sh 2 --skip=1; FAILING='1 *restart-web*' ./switch.sh 2", code=1)
    assert disabled(desk) == ["1"]
    desk.run(remedy, {1: ["connection refused"]})
    assert disabled(desk) == []


@pytest.mark.parametrize(
    ("cause", "words"),
    [
        ("echo 10.0.0.10 >balancers; export FAILING='10 *'", "the balancer 10.0.0.10 has failed"),
        ("rm balancers", "no balancer is known"),
        ("echo SERVICE=state:service >>environment", "your own code"),
        ("export FAILING='3 *TOTORA_COMMAND_DIR*'", "node 3 cannot restart only its web server"),
        ("export FAILING='2 *'", "host 2 is unreachable"),
    ],
)
def test_urgent_release_is_refused_before_its_migration(desk, cause, words):
    assert words in desk.run(f"touch balancers; {cause}; ./deploy.sh 2 --skip=1", code=1)
    assert not desk.times_of("MIGRATE")


@pytest.mark.parametrize(("voters", "code"), [(1, 0), (3, 1)])
def test_only_a_cluster_of_one_host_restarts_without_a_majority(desk, voters, code):
    desk.write("environment", f"{FOR_DJANGO}TOTORA_NODES=1=10.0.0.1:7000")
    desk.write(
        "members",
        json.dumps({"members": [{"role": "voter"}] * voters + [{"host": "voter", "role": "learner"}]}),
    )
    desk.run("./deploy.sh 2", {"status": ["no majority would remain"] * 5}, code=code)
