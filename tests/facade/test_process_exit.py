"""A process may end while the thread of a node or a client still runs."""

import platform

import pytest

from tests.facade.channels.pairs import script

pytestmark = pytest.mark.slow

PROGRAM = """
import asyncio, atexit, ctypes, sys, time
atexit.register(lambda: last_handler())

from support.ports import free_addresses
from totora import Client, Node

addresses = free_addresses(1)
node = Node(1, addresses, entry_type=str, data_dir=sys.argv[1]).__enter__()
client = Client(addresses, entry_type=str).__enter__()

async def set_timers():
    for tenths in range(5, 100):
        asyncio.get_running_loop().call_later(tenths / 10, int)

def last_handler():
    client.wait(client.propose, "late")
    print(*(entry.value for entry in client.entries()))
    for each in node, client, Client(addresses, entry_type=str).__enter__():
        each.wait(set_timers)
    time.sleep(0.05)  # An idle event loop now waits outside of Python.

# The process outlives its interpreter by a second, as it may on a busy host. The timers are due meanwhile.
libc = ctypes.CDLL(None)
libc.__cxa_atexit(libc.sleep, 1, None)
"""


@pytest.mark.skipif(platform.libc_ver()[0] != "glibc", reason="it delays the exit with a function of glibc")
def test_open_client_serves_exit_handlers_and_does_not_crash_the_exit(tmp_path):
    pytest.importorskip("uvloop")
    assert script(PROGRAM, str(tmp_path), is_new=True) == "late\n"
