"""`RaftNode.start` with a `Discovery`: it returns once the cluster has begun, and whoever gives up waiting leaves no thread."""

import signal
import threading
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from support.ports import free_addresses
from support.waiting import HANG_S, eventually_in_thread
from tests.facade.channels.pairs import Pair, drained, node_threads, received, script, values
from tests.machinery.nodes import QUICK
from totora import ConfigurationError, Discovery, RaftNode, append_request, index_range
from totora.types import Address, NodeId

pytestmark = pytest.mark.slow


def start(id: NodeId, nodes: dict[NodeId, Address], folder: Path) -> Pair[str]:
    discovery = Discovery(list(nodes.values()), len(nodes), nodes[id])
    return RaftNode.start(id, discovery, entry_type=str, data_dir=folder / f"node-{id}", settings=QUICK)


def all_start(nodes: dict[NodeId, Address], folder: Path) -> list[Pair[str]]:
    """Each waits for the others, so each needs a thread to wait in."""
    with ThreadPoolExecutor(len(nodes)) as waiting:
        return list(waiting.map(lambda id: start(id, nodes, folder), nodes))


def is_discovering(caplog: pytest.LogCaptureFixture) -> Callable[[], bool]:
    caplog.set_level("INFO", "totora")
    return lambda: any("1 of 2" in getattr(record, "fields", {}).get("why", "") for record in caplog.records)


def test_discovery_and_restart_in_threads(tmp_path: Path) -> None:
    """The same call both times; the second time nobody is asked."""
    nodes = free_addresses(3)
    for written in (["a"], ["a", "b"]):
        pairs = all_start(nodes, tmp_path)
        (first, answers), *_, (last, read) = pairs
        first.send(append_request(written[-1:]))
        (appended,) = received(answers, 1)
        assert values(appended) == written[-1:]
        last.send(index_range(1, appended.unwrap()[-1].index))
        assert values(received(read, 1)[0]) == written
        for pair in pairs:
            assert drained(*pair) == []


def test_discovery_error_raises_from_start(tmp_path: Path) -> None:
    """What is seen before anything is asked, and what is found by the thread."""
    nodes = free_addresses(2)
    with pytest.raises(ConfigurationError, match="needs a directory"):
        RaftNode.start(1, Discovery(list(nodes.values()), 2, nodes[1]), entry_type=str, data_dir=":memory:")
    (tmp_path / "node-1").write_text("")
    with pytest.raises(ConfigurationError, match="node-1"):
        start(1, nodes, tmp_path)
    eventually_in_thread("no thread is left", lambda: not node_threads())


def test_interrupt_stops_discovery(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    """Ctrl-C while `start` waits for others: its thread would look for them for ever, and keep the address and the directory."""
    nodes, looking = free_addresses(2), is_discovering(caplog)
    this_thread = threading.get_ident()

    def interrupt() -> None:
        eventually_in_thread("it looks for the other", looking)
        signal.pthread_kill(this_thread, signal.SIGINT)

    with ThreadPoolExecutor(1) as other:
        interrupted = other.submit(interrupt)
        with pytest.raises(KeyboardInterrupt):
            start(1, nodes, tmp_path)
        interrupted.result(HANG_S)
    eventually_in_thread("no thread is left", lambda: not node_threads())
    for pair in all_start(nodes, tmp_path):
        assert drained(*pair) == []


def test_exit_stops_discovery(tmp_path: Path) -> None:
    """Whoever waits for it in a thread that does not keep the process gets NodeStopped."""
    output = script(
        """
import atexit, logging, sys, threading
from pathlib import Path

# What is registered first runs last: after the nodes' own.
@atexit.register
def ended():
    eventually_in_thread("no thread is left", lambda: not node_threads())
    waiting.join(HANG_S)

from support.waiting import HANG_S, eventually_in_thread
from tests.facade.channels.pairs import node_threads
from tests.facade.channels.test_discovery import start
from totora import NodeStopped
from support.ports import free_addresses

looks = threading.Event()

class Looks(logging.Handler):
    def emit(self, record):
        looks.set()

logging.getLogger("totora").addHandler(Looks())
logging.getLogger("totora").setLevel("INFO")

def wait():
    try:
        start(1, free_addresses(2), Path(sys.argv[1]))
    except NodeStopped as stopped:
        print(stopped)

waiting = threading.Thread(target=wait, daemon=True)
waiting.start()
assert looks.wait(HANG_S)
""",
        str(tmp_path),
        is_new=True,
    )
    assert output == "the node has stopped\n"
