"""Changes of the members in a cluster that has a node and a client of the last release."""

import os
import sys

import pytest

from support.long_timeouts import TIMEOUTS
from support.ports import free_addresses
from support.waiting import HANG_S
from tests.machinery.programs import Program
from tests.released.release import LIVE, python
from totora import AlreadyInEffect, Node, Settings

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


@pytest.mark.parametrize("release", LIVE)
def test_earlier_leader_changes_the_members(package, tmp_path):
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
                printed = python("-c", CLIENT.format(address=nodes[2]), cwd=tmp_path, source=package)
                assert printed == "node 2 votes already\n"
                assert node.wait(members.demote, 2).version == 2
        finally:
            leader.kill()
