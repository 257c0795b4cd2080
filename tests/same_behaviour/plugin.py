"""The plugin of pytest that records everything that leaves a simulated node.

These are the bytes that it sends, the changes of its disk, its log events, and the changes of its gate for calls. Each
line begins with the virtual time and the number of timers so far, so that an extra wake-up shows too.
"""

import hashlib
import re
import tempfile
from pathlib import Path

import pytest

import totora
from totora.sim.env import clock, disk, network
from totora.sim.world import Host
from totora.state.apply.call_gate import CallGate

from . import traces

VARYING = re.compile(r"0x[0-9a-f]{6,}|" + re.escape(tempfile.gettempdir()) + r"/[\w./-]+")
"""Matches what differs between any two runs: addresses in memory, and temporary paths."""

DISK_OPERATIONS = "sync", "create", "rename", "remove", "sync_dir"


def digest(parts) -> str:
    data = b"".join(parts)
    return f"{len(data)}:{hashlib.blake2b(data, digest_size=6).hexdigest()}"


class Recorder:
    """Collects the lines of one test. Each method named `on_...` runs before a method of the simulator or of a node."""

    def __init__(self) -> None:
        self.lines: list[str] = []
        self._loop = None

    def install(self, patch: pytest.MonkeyPatch) -> None:
        def before(kind, name, record):
            method = getattr(kind, name)

            def recorded(*arguments, **options):
                record(*arguments, **options)
                return method(*arguments, **options)

            patch.setattr(kind, name, recorded)

        before(clock.VirtualLoop, "__init__", self.on_new_loop)
        before(network._End, "write", self.on_stream)
        before(network._Datagrams, "send", self.on_datagram)
        before(disk.MemoryFile, "pwrite", self.on_write)
        before(disk.MemoryDisk, "record", self.on_disk_operation)
        before(Host, "_log", self.on_log)
        before(CallGate, "restrict", self.on_gate)

    def _note(self, *words: object) -> None:
        if (loop := self._loop) is not None:
            self.lines.append(" ".join(map(str, (loop.now_ns, loop._order, *words))))

    def on_new_loop(self, loop, **_):
        self._loop = loop

    def on_stream(self, end, parts):
        self._note(end._port.host, "send", digest(parts))

    def on_datagram(self, end, receiver, data):
        self._note(end.port.host, "udp", receiver, digest([data]))

    def on_write(self, file, parts, offset, *, sync=False):
        self._note(
            file._disk.path, "write", file._name, offset, digest(parts), "synced" if sync else "cached"
        )

    def on_disk_operation(self, memory_disk, what, name, _):
        if what in DISK_OPERATIONS:
            self._note(memory_disk.path, what, name)

    def on_log(self, host, level, event, fields):
        # A traceback has the names and line numbers of the source, which a refactoring changes.
        shown = {name: value for name, value in fields.items() if name not in ("exc_info", "traceback")}
        self._note(host.name, "log", level, event, VARYING.sub("*", repr(shown)))

    def on_gate(self, gate, *, refusal, is_held):
        if (gate.quarantine, gate.is_held) != (refusal, is_held):
            self._note("gate", "held" if is_held else "not held", VARYING.sub("*", repr(refusal)))


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--traces", type=Path, help="the folder for the traces of simulated nodes")
    parser.addoption("--traced-source", type=Path, help="the folder from which totora must be imported")


def pytest_configure(config: pytest.Config) -> None:
    # If both sides imported the installed package, every comparison would pass.
    if not Path(totora.__file__).is_relative_to(source := config.getoption("--traced-source")):
        raise pytest.UsageError(f"totora is imported from {totora.__file__}, and not from {source}")


@pytest.hookimpl(wrapper=True)
def pytest_runtest_call(item: pytest.Item):
    recorder, outcome = Recorder(), "failed"
    try:
        with pytest.MonkeyPatch.context() as patch:
            recorder.install(patch)
            result = yield
        outcome = "passed"
        return result
    finally:
        if recorder.lines:
            traces.write(item.config.getoption("--traces"), item.nodeid, [*recorder.lines, outcome])
