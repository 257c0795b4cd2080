"""Changes of the members in a cluster that has a node and a client of release 0.6.0."""

import os
import sys

import pytest

from support.long_timeouts import TIMEOUTS
from support.ports import free_addresses
from support.waiting import HANG_S
from tests.machinery.programs import Program
from tests.released.release import python
from totora import AlreadyInEffect, ChangeFailed, Node, Settings

pytestmark = pytest.mark.slow

LEADER = """
import signal, sys
from totora import Node, Settings
settings = Settings(priority=1, **{timeouts})
with Node(1, {{1: {address}}}, entry_type=str, data_dir=sys.argv[1], settings=settings):
    signal.pause()
"""

CLIENT = """
from totora import ChangeFailed, Client
with Client({{2: {address}}}) as client:
    try:
        client.wait(client.members.promote, 2, timeout_s=60)
    except ChangeFailed as error:
        print(error.why)
"""


@pytest.mark.parametrize("release", ["fb31886"])
def test_earlier_leader_repeats_changes_and_refuses_new_ones(package, tmp_path):
    nodes = free_addresses(2)
    words = ["-c", LEADER.format(timeouts=TIMEOUTS, address=nodes[1]), str(tmp_path / "1")]
    settings = Settings(**TIMEOUTS | {"request_timeout_s": HANG_S})
    with Program(words, os.environ | {"PYTHONPATH": str(package)}, stderr=sys.__stderr__) as leader:
        try:
            addition = f"client.wait(client.members.add, 2, {nodes[2]}, timeout_s=60)"
            with Node(
                2, nodes, entry_type=str, data_dir=tmp_path / "2", join=True, settings=settings
            ) as node:
                python(
                    "-c", f"import totora\nwith totora.Client({nodes}) as client: {addition}", cwd=tmp_path
                )
                members = node.members
                with pytest.raises(AlreadyInEffect):
                    node.wait(members.add, 2, nodes[2])
                assert node.wait(members.add, 2, nodes[2], if_needed=True).version == 1
                with pytest.raises(ChangeFailed, match="remove it, then add it as a learner"):
                    node.wait(members.demote, 2)
                with pytest.raises(ChangeFailed, match="is the address of node 2 already"):
                    node.wait(members.move, {1: nodes[2], 2: nodes[1]})
                printed = python("-c", CLIENT.format(address=nodes[2]), cwd=tmp_path, source=package)
                assert printed == "node 2 votes already\n"
        finally:
            leader.kill()
