"""Tests that every event has a log message, and that it is a sentence that names the node."""

import ast
import re
import string
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Final

import pytest

import totora
from support.ports import free_addresses
from support.waiting import run
from totora import Node
from totora.raft.system.log_messages import EVENTS, message_of
from totora.sim import Cluster
from totora.types import format_address

LEVELS: Final = {"debug", "info", "warning", "error"}


def logged() -> Iterator[tuple[str, set[str]]]:
    """Yield every event that the source code logs, with the names of its fields."""
    for path in Path(totora.__file__).parent.rglob("*.py"):
        for node in ast.walk(ast.parse(path.read_text())):
            match node:
                case ast.Call(
                    args=[ast.Constant(value=level), ast.Constant(value=str(event)), *_], keywords=keywords
                ):
                    if level in LEVELS:
                        yield event, {keyword.arg for keyword in keywords if keyword.arg}
                case _:
                    pass


@pytest.mark.slow
def test_every_event_has_a_sentence_with_its_fields() -> None:
    found = list(logged())
    assert len(found) > 20
    for event, fields in found:
        wanted = {name for _, name, _, _ in string.Formatter().parse(EVENTS[event]) if name}
        if fields:  # Other calls pass the fields as a dictionary.
            assert wanted <= fields, event


@pytest.mark.parametrize("role", ["follower", "pre_candidate", "candidate", "leader"])
def test_every_role_has_a_sentence(role: str) -> None:
    message = message_of(f"became_{role}", {"node": 2, "term": 7, "leader": 3})
    assert message.startswith("node 2 ")
    assert "term 7" in message


def test_lists_and_missing_leaders_are_formatted() -> None:
    assert message_of("members", {"node": 1, "voters": [1, 2], "learners": []}) == (
        "node 1 is in a cluster with voters 1, 2"
    )
    assert message_of("members", {"node": 1, "voters": [1], "learners": [4, 5]}).endswith(
        "voters 1 and learners 4, 5"
    )
    assert message_of("became_follower", {"node": 1, "term": 3, "leader": None}) == (
        "node 1 waits for a leader in term 3"
    )


def test_text_of_a_peer_cannot_start_a_line_or_control_a_terminal() -> None:
    message = message_of(
        "peer_trouble", {"node": 1, "peer": "node 2", "why": "100 %s\n\x1b[2Jnode 1 stopped"}
    )
    assert message == "node 1 has a problem with node 2: 100 %s\\n\\x1b[2Jnode 1 stopped"


PROGRAM: Final = """
import logging, sys
from totora import Node

logging.basicConfig(level=logging.INFO)
with Node(1, {1: ("127.0.0.1", int(sys.argv[1]))}, entry_type=str, data_dir=":memory:") as node:
    node.wait(node.propose, "x")
"""


@pytest.mark.slow
def test_basic_logging_shows_messages() -> None:
    words = [sys.executable, "-c", PROGRAM, str(free_addresses(1)[1][1])]
    printed = subprocess.run(words, capture_output=True, text=True, check=True).stderr
    assert (
        "WARNING:totora:node 1 keeps its log in memory only: give data_dir (--data) a directory to keep it on disk\n"
        in printed
    )
    assert re.search(r"^INFO:totora:node 1 became the leader in term \d$", printed, re.MULTILINE)


def test_joining_node_logs_how_to_add_it(caplog: pytest.LogCaptureFixture) -> None:
    async def scenario() -> None:
        async with Node(4, free_addresses(4), entry_type=str, join=True, data_dir=":memory:"):
            pass

    with caplog.at_level("INFO", "totora"):
        run(scenario())
    assert (
        "node 4 waits: it is no member yet: add it with `totora members add 4 HOST:PORT`" in caplog.messages
    )


@pytest.mark.slow
def test_each_record_of_a_node_has_its_address() -> None:
    with Cluster(2) as cluster:
        cluster.start().leader()
        named = {(fields["node"], fields["node_address"]) for *_, fields in cluster.world.log}
        assert named == {(id, format_address(address)) for id, address in cluster.world.nodes.items()}
