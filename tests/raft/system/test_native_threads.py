"""A thread that waits for a node or client."""

import signal
import subprocess
import sys
import threading

import pytest

from support.waiting import HANG_S
from totora.raft.system.native_threads import new_signal

pytestmark = pytest.mark.slow


def test_waiting_main_thread_handles_a_signal_that_another_thread_received():
    """The system chooses any thread for a signal to a suspended process, and `totora run` suspends before it stops."""
    done, handled = new_signal(), threading.Event()
    gave_up = []

    def receive():
        # The main thread has the interpreter lock until it waits, so the handler almost never runs before.
        started.wait()
        signal.pthread_kill(threading.get_ident(), signal.SIGUSR1)
        if not handled.wait(HANG_S):
            gave_up.append(True)
            done.set()

    def interrupt(*_):
        raise InterruptedError

    def wait():
        started.set()
        done.wait()

    started, thread = threading.Event(), threading.Thread(target=receive)
    previous = signal.signal(signal.SIGUSR1, interrupt)
    thread.start()
    try:
        with pytest.raises(InterruptedError):
            wait()
    finally:
        handled.set()
        thread.join()
        signal.signal(signal.SIGUSR1, previous)
    assert not gave_up


ENDS_DURING_THE_EXIT = """
import atexit
from gevent import monkey, spawn
monkey.patch_all(thread=False)
from totora.raft.system import native_threads

native_threads.HUB_WAIT_S = 60
in_hub, exiting = native_threads.new_queue(), native_threads.new_queue()

def last_greenlet():
    in_hub.put(None)
    exiting.get()
    for _ in range(100):  # Python's exit ends a thread when it takes the interpreter lock again.
        native_threads.unpatched("time", "sleep")(0.001)
    print("ended")

native_threads.start_thread(lambda: spawn(last_greenlet), "ending")
in_hub.get()
atexit.register(exiting.put, None)
"""


def test_exit_waits_for_a_thread_that_ends_under_gevent():
    words = [sys.executable, "-c", ENDS_DURING_THE_EXIT]
    ended = subprocess.run(words, capture_output=True, text=True, timeout=HANG_S, check=False)
    assert (ended.returncode, ended.stdout) == (0, "ended\n"), ended.stderr
