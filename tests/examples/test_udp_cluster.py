"""The example with three nodes over UDP goes on when its leader is killed, and ends when it should."""

import os
import re
import signal
import socket
from contextlib import suppress

import pytest

from support.ports import free_addresses
from support.waiting import eventually_in_thread
from tests.examples.process import Process

pytestmark = pytest.mark.slow

TICK = re.compile(r"tick index=(?P<index>\d+) node=(?P<node>\d+) token=(?P<token>\d+) pid=(?P<pid>\d+)")


def ticks(cluster):
    assert cluster.program.poll() is None, cluster.lines
    matches = filter(None, map(TICK.fullmatch, cluster.lines))
    return [{name: int(number) for name, number in match.groupdict().items()} for match in matches]


def is_free(address):
    with socket.socket(type=socket.SOCK_DGRAM) as probe, suppress(OSError):
        probe.bind(address)
        return True
    return False


def start(nodes, tmp_path):
    ports = [str(port) for _, port in nodes.values()]
    return Process(tmp_path / "out", "examples.udp_cluster", str(tmp_path / "data"), "--ports", *ports)


def test_another_node_ticks_after_the_leader_is_killed(tmp_path):
    nodes = free_addresses(3)
    cluster = start(nodes, tmp_path)
    try:
        old = eventually_in_thread("a leader ticks", lambda: ticks(cluster))[-1]
        assert not is_free(nodes[old["node"]]), "it listens for datagrams"
        os.kill(old["pid"], signal.SIGKILL)

        def later():
            return [
                tick
                for tick in ticks(cluster)
                if tick["node"] != old["node"] and tick["index"] > old["index"]
            ]

        new = eventually_in_thread("another node ticks", later)[-1]
        assert new["token"] > old["token"]
    finally:
        cluster.end()
        eventually_in_thread("the nodes end with their parent", lambda: all(map(is_free, nodes.values())))
    assert not any("Traceback" in line for line in cluster.lines), cluster.lines


def exit_code(cluster):
    eventually_in_thread("the program ends", lambda: cluster.program.poll() is not None)
    return cluster.program.poll()


def test_interrupt_of_the_first_process_stops_the_nodes(tmp_path):
    nodes = free_addresses(3)
    cluster = start(nodes, tmp_path)
    try:
        cluster.says("tick")
        os.kill(cluster.program.pid, signal.SIGINT)
        assert exit_code(cluster) == 0
    finally:
        cluster.end()
    assert all(map(is_free, nodes.values()))


def test_program_fails_if_its_nodes_cannot_start(tmp_path):
    (tmp_path / "data").touch()
    cluster = start(free_addresses(3), tmp_path)
    try:
        assert exit_code(cluster) == 1
    finally:
        cluster.end()
