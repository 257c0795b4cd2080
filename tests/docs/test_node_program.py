"""Follows the pages on operation with the service of a state machine. A shell takes the place of systemd."""

import re

import pytest

from support.ports import free_addresses
from support.waiting import HANG_S
from tests.cli.shell import totora
from tests.deploy.page import unit_command
from tests.examples.process import Process
from tests.machinery.pages import Terminal, block, guide, write_files

pytestmark = pytest.mark.slow

COMMAND = unit_command().removeprefix("/opt/totora/bin/")


def identity(name):
    return f"TOTORA_TLS_CA=certs/ca.pem TOTORA_TLS_CERT=certs/{name}.pem TOTORA_TLS_KEY=certs/{name}.key"


def test_machine_is_deployed_with_tls_gets_a_new_member_and_is_restored(tmp_path):
    for page in "state-machines", "deployment", "security":
        write_files(tmp_path, page)
    addresses = [f"{host}:{port}" for host, port in free_addresses(8).values()]
    nodes, http = dict(enumerate(addresses[:4], 1)), dict(enumerate(addresses[4:], 1))

    def list_nodes(*ids):
        terminal.run("export TOTORA_NODES=" + ",".join(f"{id}={nodes[id]}" for id in ids))

    def start(id):
        command = COMMAND.replace("/var/lib/totora/data", str(id)).replace("127.0.0.1:8080", http[id])
        terminal.run(f"TOTORA_ID={id}; {identity(f'node-{id}')} {command} 2>>{id}.events & node{id}=$!")

    def stop(id):
        terminal.run(f"kill $node{id}; wait $node{id}")

    with Terminal(tmp_path, TOTORA_HOLD="1", SERVICE="state:service", PROBE="", JOIN="") as terminal:
        terminal.run(block(guide("security"), "sh", "totora certs").strip() + " node-4")
        terminal.run(f"export {identity('client')}")
        list_nodes(1, 2, 3)
        for id in 1, 2, 3:
            start(id)
        for id in 1, 2, 3:
            terminal.run(f"totora health {http[id]} --wait 60")
        assert terminal.run("python client.py") == "1\n"
        assert terminal.run("python stock_service.py") == "1\n", "a test has its own cluster"
        (call,) = re.findall(r"`as-service totora call (.* query .*?)`", guide("deployment"))
        assert terminal.run(f"totora call --timeout 60 {call}") == "1\n"

        stop(2)
        list_nodes(1, 3, 4)
        terminal.run("unset JOIN")
        start(4)
        terminal.run(block(guide("members"), "sh", "members replace").replace("10.0.0.4:7000", nodes[4]))

        terminal.run(block(guide("backup"), "sh", "totora backup monday"))
        assert terminal.run("python client.py") == "2\n"
        for id in 1, 3, 4:
            stop(id)
        terminal.run(f"mv 1 old; totora restore monday.backup --data 1 --id 1 --address {nodes[1]} --write")
        start(1)
        terminal.run(f"totora health {http[1]} --wait 60")
        assert terminal.run("python client.py") == "2\n", "only the write after the backup is lost"


@pytest.mark.parametrize("fails", [False, True])
def test_own_program_ends_with_its_node(tmp_path, fails):
    write_files(tmp_path, "three-nodes")
    nodes = "1={}:{}".format(*free_addresses(1)[1])
    node = Process(tmp_path / "out", "node", cwd=tmp_path, TOTORA_ID="1", TOTORA_NODES=nodes)
    try:
        node.says("became the leader")
        assert totora("append", "--nodes", nodes, stdin="pear\n").code == 0
        if fails:
            node.fail_large_writes()
            totora("append", "--nodes", nodes, "--timeout", "3", stdin="pear" * 50_000)
        else:
            node.program.terminate()
        assert node.program.wait(HANG_S) == int(fails), node.lines
    finally:
        node.end()
