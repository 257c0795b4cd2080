"""A child is refused although its fork has run none of Python's hooks, as under uWSGI."""

import pytest

from tests.facade.channels.pairs import script
from tests.machinery.marks import needs_linux

pytestmark = pytest.mark.slow

PROGRAM = """
import ctypes, logging, mmap, os, signal, sys, time
from support.ports import free_addresses
from totora import Node, NodeStopped, RaftNode, append_request

class OtherSystem(mmap.mmap):
    def madvise(self, advice):
        if sys.argv[1] == "refused":
            raise OSError

if sys.argv[1] != "followed":
    mmap.mmap = OtherSystem
logging.disable()
sys.setswitchinterval(60)  # A child that inherits a request for the interpreter's lock would hang in any program.
requests, responses = RaftNode.start(1, free_addresses(1), entry_type=int, data_dir=":memory:")
with requests, Node(1, free_addresses(1), entry_type=int, data_dir=":memory:") as node:
    node.wait(node.append, list(range(1_000)), timeout_s=60)
    entries = node.entries(timeout_s=60)
    requests.send(append_request([1]))
    while not entries._ahead:
        next(entries)
    while not requests._pair.channel.unread:
        time.sleep(0.01)
    if not (child := ctypes.PyDLL(None).fork()):
        signal.alarm(60)
        refused = 0
        for call in lambda: requests.send(append_request([2])), responses.recv, entries.__next__:
            try:
                call()
            except NodeStopped:
                refused += 1
        os._exit(refused)
    print(os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]), responses.recv().unwrap()[0].value)
"""


@needs_linux("fork of the C library")
@pytest.mark.parametrize("advice", ["followed", "ignored", "refused"])
def test_child_gets_neither_responses_nor_entries_of_its_parent(advice):
    assert script(PROGRAM, advice).split() == ["3", "1"]
