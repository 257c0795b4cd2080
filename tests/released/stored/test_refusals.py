"""Nodes and clients of a release that is too old are refused, with the remedy. The tests replay their stored messages."""

import socket
from concurrent.futures import ThreadPoolExecutor

import pytest

from support.ports import free_addresses
from support.waiting import HANG_S, eventually_in_thread
from tests.released.release import data
from tests.released.stored.frames import read_frame
from totora import Client, ConfigurationError, Node, Settings
from totora.raft.wire.frames import only_header
from totora.raft.wire.handshake import Refusal, decode_answer
from totora.rules import OLDEST_RELEASE

pytestmark = [pytest.mark.slow, pytest.mark.parametrize("release", ["55eaf35", "677a92c", "4add17a"])]


@pytest.fixture
def messages(release, tmp_path):
    data(tmp_path / "messages", release, "handshakes")
    return {path.name: path.read_bytes() for path in (tmp_path / "messages").iterdir()}


def names_remedy(text):
    return f"runs a totora before {OLDEST_RELEASE}" in text and "upgrade all nodes and clients" in text


def answer_once(listener, welcome):
    listener.settimeout(HANG_S)
    stream, _ = listener.accept()
    with stream:
        read_frame(stream)
        stream.sendall(welcome)


def second_node(nodes, transport, folder):
    """The peer of the old node 1."""
    return Node(2, nodes, entry_type=str, data_dir=folder / "2", settings=Settings(transport=transport))


@pytest.mark.parametrize("transport", ["tcp", "udp"])
@pytest.mark.parametrize("dialler", ["node", "client"])
def test_stream_is_refused(dialler, transport, messages, tmp_path):
    nodes = free_addresses(2)
    with second_node(nodes, transport, tmp_path), socket.create_connection(nodes[2], HANG_S) as stream:
        stream.sendall(messages[dialler])
        answer = decode_answer(memoryview(only_header(read_frame(stream))))
    assert isinstance(answer, Refusal)
    assert answer.code == "version", "every release can decode this code"
    assert names_remedy(answer.text)


def test_datagram_is_refused_and_both_nodes_learn_why(messages, tmp_path):
    def is_refused():
        old.sendto(messages["datagram"], nodes[2])
        return names_remedy(old.recv(1 << 16).decode())

    nodes = free_addresses(2)
    with socket.socket(type=socket.SOCK_DGRAM) as old:
        old.settimeout(HANG_S)
        old.bind(nodes[1])
        with second_node(nodes, "udp", tmp_path) as node:
            eventually_in_thread("the old node gets the refusal", is_refused)
            eventually_in_thread("the status has it", lambda: names_remedy(str(node.status())))


def test_node_refuses_an_old_node_that_it_dials(messages, tmp_path):
    def is_refused():
        answer_once(old, messages["welcome"])
        return names_remedy(str(node.status()))

    nodes = free_addresses(2)
    with socket.create_server(nodes[1]) as old, second_node(nodes, "tcp", tmp_path) as node:
        eventually_in_thread("the status has the refusal", is_refused)


def test_client_refuses_an_old_node(messages):
    nodes = free_addresses(1)
    with socket.create_server(nodes[1]) as old, ThreadPoolExecutor() as threads:
        answered = threads.submit(answer_once, old, messages["welcome"])
        with pytest.raises(ConfigurationError) as raised, Client(nodes, entry_type=str) as client:
            client.wait(client.propose, "a", timeout_s=HANG_S)
        answered.result()
    assert names_remedy(str(raised.value))
