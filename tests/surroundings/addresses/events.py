"""Runs one row: `events EVENT KIND TRANSPORT [RELEASED_ID ...]`.

After the event, the cluster must write with any one node down. Where no node can know an address that works, the event
checks that the cause is named, and follows that advice.
"""

import asyncio
import shutil
import socket
import subprocess
import sys
import threading
from contextlib import contextmanager
from pathlib import Path
from unittest.mock import patch

from support.waiting import HANG_S, eventually_in_thread
from tests.surroundings.addresses.cluster import FORK, HOSTS, KINDS, LONG, THREE, Cluster, make_hosts
from totora.types import format_address

UNCALLABLE = "any", "any6", "nat", "proxy"
"""The kinds in which no peer can call the address that a node announces."""


def cannot_call_back(cluster):
    return cluster.kind in UNCALLABLE and cluster.transport != "udp"


def correct_list(cluster, id):
    cluster.stop(id)
    cluster.start(id, cluster.members, join=cluster.starts[id].join)


def restarts(cluster):
    cluster.found()


def loopback_name(cluster):
    """No cluster forms until the nodes get `bind`."""
    for id in THREE:
        cluster.start(id)
    for id in THREE:
        cluster.await_log(id, "the loopback address 127.0.1.1")
        cluster.stop(id)
        cluster.start(id, bind=("0.0.0.0", 7000))


def begin_alone(cluster):
    cluster.members = [1]
    cluster.found()
    # Once the cluster has grown, a restart with a list of one node is refused without `join`.
    cluster.starts[1].join = True
    for _ in range(5):
        cluster.ask(lambda client: asyncio.gather(*(client.propose(LONG) for _ in range(100))))


def grow(cluster):
    """One node with a long log gets two more, which list all three."""
    begin_alone(cluster)
    for id in 2, 3:
        cluster.start(id, join=True)
        cluster.add(id)


def unlisted_leader(cluster):
    """A new member lists only itself, and cannot call the address that the leader announces."""
    begin_alone(cluster)
    cluster.start(2, [2], join=True)
    cluster.add(2, voter=False)
    cluster.await_log(2, f"at {KINDS[cluster.kind].own.format(1)}:7000")
    found = cluster.await_status(lambda problems: any("replicating to node 2" in each for each in problems))
    assert "disk" not in str(found[1].stuck + found[1].faults)
    correct_list(cluster, 2)
    cluster.insist(lambda client: client.members.promote(2, if_needed=True))
    cluster.start(3, join=True)
    cluster.add(3)


def returns(cluster):
    """Node 4 is added, and leads, while node 3 is down. The old nodes do not list it."""
    cluster.found()
    cluster.stop(3)
    cluster.start(4, HOSTS, join=True)
    cluster.add(4)
    cluster.insist(lambda client: client.transfer(4))
    cluster.start_again(3)
    if cannot_call_back(cluster):
        # After an election, another leader tells node 3 the stored address.
        signs = f"at {format_address(cluster.starts[4].nodes[4])}", "is connected to node 4"
        eventually_in_thread(
            "node 3 names the address", lambda: any(each in cluster.log(3) for each in signs)
        )
        correct_list(cluster, 3)


def move(cluster):
    """As in the guide: correct all lists, restart the node, and store its address."""
    cluster.found()
    cluster.stop(2)
    cluster.ports[2] = 7002
    cluster.start(2)
    for id in 1, 3:
        cluster.starts[id].nodes[2] = cluster.address(2)
    cluster.move({2: cluster.address(2)})


def old_lists(cluster):
    """Two nodes move, and their addresses are stored. Each corrects only its own address in its list."""
    cluster.found()
    old = {id: cluster.address(id) for id in THREE}
    for id in 2, 3:
        cluster.stop(id)
        cluster.ports[id] = 7000 + id
        cluster.move({id: cluster.address(id)})
        cluster.start(id, wrong={each: old[each] for each in THREE if each != id})
        if id == 3 and cannot_call_back(cluster):
            cluster.await_log(3, f"cannot be reached at {format_address(old[2])}")
            for each in 3, 2, 1:
                correct_list(cluster, each)
        cluster.healthy()


def outdated_join(cluster):
    """A new member lists the leader at a silent address."""
    leader = cluster.found()
    cluster.start(4, HOSTS, wrong={leader: ("10.9.0.99", 7000)}, join=True)
    cluster.add(4)


def outdated_follower(cluster):
    """A new member lists a follower at a closed port, and must not try the stored one, which may be an original's."""
    leader = cluster.found()
    cluster.move({id: cluster.address(id) for id in THREE})
    cluster.start(4, HOSTS, wrong={leader % 3 + 1: ("10.9.0.100", 7000)}, join=True)
    cluster.add(4)
    cluster.await_log(4, "cannot be reached at 10.9.0.100:7000")
    assert f"is connected to node {leader % 3 + 1}" not in cluster.log(4)
    correct_list(cluster, 4)


def old_copy(cluster):
    """Node 2 moves. While it is down, a copy starts at its old address, which its running peers still list."""
    cluster.found()
    cluster.stop(2)
    copy = Cluster(cluster.kind, cluster.transport, name="copy")
    cluster.ports[2] = 7002
    cluster.start(2)
    cluster.move({id: cluster.address(id) for id in THREE})
    cluster.insist(lambda client: client.transfer(1))
    is_udp = cluster.transport == "udp"
    cluster.healthy()
    cluster.write_through_each()
    cluster.stop(2)
    shutil.copytree("node2", "copy2")
    copy.start(2)
    for id in cluster.running:
        cluster.await_log(
            id, "speaks as node 2 from 10.9.0.2:7000" if is_udp else "reached at 10.9.0.2:7002: "
        )
    copy.stop(2)
    cluster.start_again(2)
    for id in cluster.members:
        correct_list(cluster, id)


def stored_wildcard(cluster):
    """The warning outlasts the correction of the list. After its advice, new members need not list node 1."""
    cluster.members = [1]
    cluster.found()
    cluster.stop(1)
    cluster.start(1, [1], wrong={1: cluster.address(1)}, join=True)
    cluster.move({1: cluster.address(1)})
    for id in 2, 3:
        cluster.start(id, [id], join=True)
        cluster.add(id)
    cluster.restart_each()
    assert cluster.log(1).count("`totora members move`") == 2


def name_to_ip(cluster):
    """A member that was known by name is removed, and a new one on its host is added by IP address."""
    cluster.found()
    cluster.start(4, HOSTS, join=True)
    cluster.add(4)
    cluster.stop(4)
    cluster.insist(lambda client: client.members.remove(4, if_needed=True))
    cluster.members.remove(4)
    shutil.rmtree("node4")
    cluster.kind = "ip"
    cluster.start(4, HOSTS, join=True)
    cluster.add(4)


def name_follows(cluster):
    """Node 1 lists itself by an IP address that changes, as in a container. New members list its name."""
    cluster.members = [1]
    cluster.start(1, [1], wrong={1: ("10.9.0.1", 7000)})
    for id in 2, 3:
        cluster.start(id, join=True)
        cluster.add(id)
    cluster.write_through_each()
    cluster.stop(1)
    command = "nsenter --net=/run/netns/host1 ip addr add 10.9.0.11/24 dev eth0"
    subprocess.run(command.split(), check=True)
    hosts = Path("hosts2")
    before, links = hosts.read_text(), cluster.log(2).count("is connected to node 1")
    hosts.write_text(before.replace("10.9.0.1 ", "10.9.0.11 "))
    cluster.start(1, wrong={1: ("10.9.0.11", 7000)})
    eventually_in_thread("node 2 follows", lambda: cluster.log(2).count("is connected to node 1") > links)
    hosts.write_text(before)
    correct_list(cluster, 1)


def slow_lookup(cluster):
    """Node 1 restarts with an old address of node 2, while node 3 is down and the lookup of its name hangs."""
    move(cluster)
    cluster.healthy()
    cluster.write_through_each()
    cluster.stop(3)
    cluster.stop(1)
    look_up = socket.getaddrinfo

    def hanging(host, *args, **options):
        if host == "host3":
            threading.Event().wait()
        return look_up(host, *args, **options)

    with patch("socket.getaddrinfo", hanging):
        cluster.start(1, wrong={2: ("host2", 7000)})
    cluster.write_through_each()
    correct_list(cluster, 1)
    cluster.start(3)


def wrong_move(cluster):
    """Wrong addresses are stored for all nodes, and then all links break. The lists are still correct."""
    cluster.found()
    cluster.move({id: (cluster.address(id)[0], 7050) for id in THREE})
    lost = cluster.log(1).count("lost")
    subprocess.run(["ip", "link", "set", "hub", "down"], check=True)
    eventually_in_thread("the links break", lambda: cluster.log(1).count("lost") >= lost + 2)
    subprocess.run(["ip", "link", "set", "hub", "up"], check=True)


def failed_start(cluster):
    """No node can listen at its first start. Then all get other ports."""
    for id in THREE:
        cluster.start(id, bind=("10.9.0.200", 7000))
    assert all(cluster.wait(id) for id in THREE)
    cluster.ports = dict.fromkeys(HOSTS, 7020)
    cluster.found()
    assert {each.port for each in cluster.ask(lambda client: client.members.list()).members} == {7020}


def all_change(cluster):
    """All nodes stop, and start with a new list. Nobody stores it."""
    cluster.found()
    for id in THREE:
        cluster.stop(id)
        cluster.ports[id] = 7010 + id
    cluster.found()


def copies(cluster):
    """Copies of all directories run beside the original, and one of them has a wrong address for another."""
    cluster.found()
    copy = Cluster(cluster.kind, cluster.transport, name="copy")
    copy.ports = dict.fromkeys(HOSTS, 7030)
    for id in THREE:
        cluster.stop(id)
        shutil.copytree(f"node{id}", f"copy{id}")
    cluster.found()
    copy.found()
    copy.stop(1)
    copy.start(1, wrong={2: (copy.address(2)[0], 7031)})
    if cluster.transport == "udp" or cannot_call_back(cluster):
        copy.await_log(1, ":7031")
        correct_list(copy, 1)
    copy.restart_each()
    assert not cluster.ask(values)


async def values(client):
    return [entry.value async for entry in client.entries()]


@contextmanager
def load(cluster):
    """Write short and long entries during the block. None may fail, and each node must have each of them once."""
    done = FORK.Event()

    async def write(client):
        sent = []
        while not (sent and done.is_set()):
            sent += (f"load {len(sent)}", f"load {len(sent)} {LONG}")
            await asyncio.gather(*map(client.propose, sent[-2:]), asyncio.sleep(0.01))
        return sent

    def write_and_compare():
        sent = cluster.ask(write)
        for id in THREE:
            assert [each for each in cluster.ask(values, [id]) if each != LONG] == sent

    writer = FORK.Process(target=write_and_compare, daemon=True)
    writer.start()
    yield
    done.set()
    writer.join(2 * HANG_S)
    assert writer.exitcode == 0


def upgrade(cluster):
    """The nodes are upgraded one by one under load, and go back in the same way."""
    cluster.found()
    with load(cluster):
        for released in (), THREE:
            cluster.released = set(released)
            cluster.restart_each()
    cluster.released.clear()


def store_wildcard():
    """Let release 0.14.0 write the directories for `repair`. Its first leader cannot rejoin after a restart."""
    make_hosts()
    cluster = Cluster("any", "tcp", THREE)
    for id in THREE:
        cluster.start(id)
    stored = cluster.insist(lambda client: client.members.list()).members
    (first,) = (each.id for each in stored if each.host == "0.0.0.0")
    cluster.stop(first)
    cluster.start_again(first)
    cluster.await_status(lambda problems: any("correct the addresses" in each for each in problems))
    for id in THREE:
        cluster.stop(id)


def repair(cluster):
    """The directories are those of release 0.14.0, which has stored 0.0.0.0. The upgrade alone repairs that."""
    assert all(Path(f"node{id}", "IDENTITY").exists() for id in THREE)
    for id in THREE:
        cluster.start(id)
    cluster.insist(lambda client: client.propose(LONG))


QUIET = restarts, grow, failed_start, all_change, copies
"""The events in which all lists are correct, so that any warning about a peer is false."""


def main(name, kind, transport, *released):
    make_hosts()
    event, cluster = globals()[name], Cluster(kind, transport, map(int, released))
    event(cluster)
    cluster.restart_each()
    for id in set(cluster.members) - cluster.released:
        log = cluster.log(id)
        assert "ERROR totora" not in log
        assert ("which no other host can call" in log) == (kind in ("any", "any6") and transport != "own")
        if event in QUIET and not released:
            # A proxy accepts connections while its node starts or stops, so these two warnings are true.
            problems = [each for each in log.splitlines() if "has a problem with" in each]
            assert all(
                "does not answer: it may" in each or "may have stopped" in each for each in problems
            ), problems


if __name__ == "__main__":
    main(*sys.argv[1:])
