"""Nobody waits for a thread that has died as it started."""

import threading
import time
import weakref

import pytest

from totora.raft.system import native_threads
from totora.raft.system.native_threads import new_thread


@pytest.fixture(autouse=True)
def frequent_checks(monkeypatch):
    monkeypatch.setattr(native_threads, "START_CHECK_S", 0.001)


def test_start_fails_if_the_thread_dies(monkeypatch):
    monkeypatch.setattr(threading.Thread, "_bootstrap_inner", lambda _: None)
    thread = new_thread(lambda: None, "dying")
    with pytest.raises(RuntimeError, match="has died"):
        thread.start()
    assert thread not in threading.enumerate()


def test_start_waits_for_a_slow_thread(monkeypatch):
    def begin_late(thread, begin=threading.Thread._bootstrap_inner):
        time.sleep(0.03)
        begin(thread)

    monkeypatch.setattr(threading.Thread, "_bootstrap_inner", begin_late)
    has_run = threading.Event()
    thread = new_thread(has_run.set, "slow")
    thread.start()
    thread.join()
    assert has_run.is_set()
    reference = weakref.ref(thread)
    del thread
    assert reference() is None, "no cycle keeps an ended thread"
