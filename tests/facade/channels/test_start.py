"""`RaftNode.start`: it returns when the node runs, and raises when it cannot; nothing stays behind then."""

import errno
import inspect
import os
import re
import ssl
from pathlib import Path
from typing import Any

import pytest

from support.ports import free_addresses
from support.waiting import HANG_S, eventually_in_thread
from tests.facade.channels.pairs import alone, drained, error_in, node_threads, received, thread_of, values
from tests.machinery.logs import read_log
from tests.machinery.nodes import QUICK
from totora import ConfigurationError, Err, InvalidRequest, Node, RaftNode, append_request, index_range


@pytest.mark.parametrize("form", [dict, list, tuple], ids=["mapping", "list of pairs", "tuple of pairs"])
def test_nodes_are_a_mapping_or_a_list_of_pairs(form: Any, tmp_path: Path) -> None:
    """Both are the ancestor's `Vec<(u64, SocketAddr)>`; once started, the node answers."""
    nodes = free_addresses(1)
    given = nodes if form is dict else form(nodes.items())
    requests, responses = RaftNode.start(1, given, entry_type=str, data_dir=tmp_path, settings=QUICK)
    requests.send(append_request(["a"]))
    (answer,) = drained(requests, responses)
    assert values(answer) == ["a"]
    assert [entry.value for entry in read_log(tmp_path)] == ["a"]


@pytest.mark.parametrize("use_uvloop", [False, True])
def test_works_with_either_loop(use_uvloop: bool, tmp_path: Path) -> None:
    """And it is the one that was asked for."""
    with alone(tmp_path, use_uvloop=use_uvloop) as (requests, responses):
        requests.send(append_request(["a", "b"]))
        requests.send(index_range(1, 3))
        appended, read = received(responses, 2)
        assert values(appended) == values(read) == ["a", "b"]
        assert type(requests._pair._loop).__module__.startswith("uvloop") == use_uvloop


def test_invalid_settings_raise_from_start(tmp_path: Path) -> None:
    """Not as a response, and not in the thread."""
    nodes = free_addresses(1)
    not_a_directory = tmp_path / "file"
    not_a_directory.write_text("")
    with pytest.raises(ConfigurationError, match="node 2 is not in nodes"):
        RaftNode.start(2, nodes, entry_type=str, data_dir=":memory:")
    lenient = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    with pytest.raises(ConfigurationError, match=r"verify_mode = ssl\.CERT_REQUIRED"):
        RaftNode.start(1, nodes, entry_type=str, tls=(lenient, lenient), data_dir=":memory:")
    with pytest.raises(ConfigurationError, match="file"):
        RaftNode.start(1, nodes, entry_type=str, data_dir=not_a_directory / "data")
    eventually_in_thread("no thread is left", lambda: not node_threads())


def test_loop_that_cannot_be_made_raises(monkeypatch: pytest.MonkeyPatch) -> None:
    """No descriptor is left, perhaps: whoever starts a node does not wait for ever."""

    def no_loop(*, use_uvloop: bool) -> Any:
        raise OSError(errno.EMFILE, os.strerror(errno.EMFILE))

    monkeypatch.setattr("totora.facade.channels.node.new_event_loop", no_loop)
    eventually_in_thread("the threads of earlier tests have ended", lambda: not node_threads())
    with pytest.raises(OSError, match=os.strerror(errno.EMFILE)):
        RaftNode.start(1, free_addresses(1), entry_type=str, data_dir=":memory:")
    assert node_threads() == []


def test_address_in_use_raises_and_releases_the_directory(tmp_path: Path) -> None:
    """The second attempt, with a free address, gets the same directory."""
    nodes = free_addresses(1)
    with alone() as (first, _):
        taken = {1: (first._pair._node or pytest.fail("it runs")).address}
        with pytest.raises(ConfigurationError, match=r"cannot listen on .* does another node run there?"):
            RaftNode.start(1, taken, entry_type=str, data_dir=tmp_path, settings=QUICK)
    requests, responses = RaftNode.start(1, nodes, entry_type=str, data_dir=tmp_path, settings=QUICK)
    requests.send(append_request(["a"]))
    assert [values(answer) for answer in drained(requests, responses)] == [["a"]]


def test_node_that_ended_leaves_no_thread(tmp_path: Path) -> None:
    """Neither its own nor those of its log."""
    with alone(tmp_path) as (requests, responses):
        requests.send(append_request(["a"]))
        received(responses, 1)
        assert "totora-1" in node_threads()
        thread = thread_of(requests)
    assert not thread.is_alive()
    eventually_in_thread("no thread is left", lambda: not node_threads())


# -- what is sent ----------------------------------------------------------------------------------


@pytest.mark.parametrize("thing", [None, "a", ["a"], 1, append_request, Err(InvalidRequest("no request"))])
def test_non_request_is_rejected(thing: Any) -> None:
    """It is a mistake of the program: raised where it is made, by its type."""
    with alone() as (requests, responses):
        with pytest.raises(TypeError, match="send takes an IndexRange or an AppendRequest, not "):
            requests.send(thing)
        requests.send(append_request(["a"]))
        assert values(responses.recv(timeout=HANG_S)) == ["a"]


@pytest.mark.parametrize(
    "request_",
    [
        append_request(["fine", 7]),
        append_request([None]),
        append_request(["\ud800"]),
        append_request([b"bytes"]),
        append_request(["x" * (256 << 10), "y"]),
        append_request(["x" * ((256 << 10) + 1)]),
    ],
    ids=lambda request: str(request)[:60],
)
def test_invalid_request_does_not_block_later_ones(request_: Any) -> None:
    """Nothing of it is appended, not even the entries that were sound; the node is not harmed."""
    with alone() as (requests, responses):
        requests.send(append_request(["before"]))
        requests.send(request_)
        requests.send(append_request(["after"]))
        before, bad, after = received(responses, 3)
        assert isinstance(error_in(bad), InvalidRequest)
        last = after.unwrap()[0].index
        requests.send(index_range(1, last))
        assert (
            values(responses.recv(timeout=HANG_S)) == [*values(before), *values(after)] == ["before", "after"]
        )


@pytest.mark.parametrize("entries", [5, object(), None])
def test_non_sequence_entries_are_rejected(entries: Any) -> None:
    with alone() as (requests, responses):
        with pytest.raises(InvalidRequest):
            requests.send(append_request(entries))
        requests.send(append_request(["a"]))
        assert values(responses.recv(timeout=HANG_S)) == ["a"]


def test_directory_cannot_be_opened_twice(tmp_path: Path) -> None:
    with alone(tmp_path) as (requests, responses):
        with pytest.raises(ConfigurationError, match=re.escape(str(tmp_path))):
            RaftNode.start(1, free_addresses(1), entry_type=str, data_dir=tmp_path, settings=QUICK)
        requests.send(append_request(["the first one goes on"]))
        received(responses, 1)


def test_parameters_match_node() -> None:
    """One place to read about them; the exceptions are the channel's own, the simulator's, and what channels have no use for."""
    of_a_node = set(inspect.signature(Node.__init__).parameters)
    of_a_node -= {"self", "ports", "machine", "objects", "execute_on", "cancel_on_stop"}
    assert set(inspect.signature(RaftNode.start).parameters) == of_a_node | {"use_uvloop"}
