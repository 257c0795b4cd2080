"""A part of a file is synced while other threads run, and only a failure of the disk is an error."""

import errno
import mmap
import os
import runpy
import sys
import threading

import pytest

from support.waiting import eventually_in_thread
from tests.machinery.marks import needs_linux
from totora.raft.system import range_sync
from totora.raft.system.range_sync import sync_range

pytestmark = needs_linux("msync")

SIZE_BYTES = 1 << 20


@pytest.fixture
def descriptor(tmp_path):
    with (tmp_path / "file").open("w+b") as file:
        file.truncate(SIZE_BYTES)
        yield file.fileno()


def test_other_threads_run_during_the_sync(descriptor, monkeypatch):
    """With a long switch interval, the other thread runs only if the sync itself releases the GIL."""
    seen = []

    class Watched(mmap.mmap):
        def __enter__(self):
            self.has_run, gate = [], threading.Event()
            self.other = threading.Thread(target=lambda: self.has_run.append(gate.wait()))
            self.other.start()
            gate.set()
            return self

        def __exit__(self, *_):
            seen.extend(self.has_run)
            self.other.join()
            self.close()

    def attempt():
        os.pwrite(descriptor, bytes(SIZE_BYTES), 0)
        assert sync_range(descriptor, 0, SIZE_BYTES)
        return seen

    monkeypatch.setattr(mmap, "mmap", Watched)
    interval_s = sys.getswitchinterval()
    sys.setswitchinterval(100)
    try:
        eventually_in_thread("another thread runs", attempt)
    finally:
        sys.setswitchinterval(interval_s)


def test_range_beyond_the_end_is_not_synced(descriptor):
    assert not sync_range(descriptor, 0, 2 * SIZE_BYTES)
    assert os.fstat(descriptor).st_size == SIZE_BYTES


def test_lack_of_descriptors_is_no_failure(descriptor, monkeypatch):
    def refuse(*_, **__):
        raise OSError(errno.EMFILE, "too many")

    monkeypatch.setattr(mmap, "mmap", refuse)
    assert not sync_range(descriptor, 0, SIZE_BYTES)


def test_error_of_the_system_is_raised(descriptor, monkeypatch):
    monkeypatch.setattr(range_sync, "_MS_SYNC", -1)
    with pytest.raises(OSError, match=os.strerror(errno.EINVAL)):
        sync_range(descriptor, 0, SIZE_BYTES)


def test_macos_maps_no_file(descriptor, monkeypatch):
    """There, `mmap` would flush the whole file while it holds the GIL."""
    monkeypatch.setattr(sys, "platform", "darwin")
    monkeypatch.setattr(mmap, "mmap", lambda *_, **__: pytest.fail("the file is mapped"))
    assert not runpy.run_path(range_sync.__file__)["sync_range"](descriptor, 0, SIZE_BYTES)
