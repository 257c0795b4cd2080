"""A thread that waits for a node or client."""

import signal
import threading

import pytest

from support.waiting import HANG_S
from totora.raft.system.native_threads import new_signal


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
