"""Runs the releases of a user's program, which tests give as source text."""

import sys
from itertools import count
from types import ModuleType

from support.ports import free_addresses
from support.waiting import HANG_S
from totora import Node, Settings

SETTINGS = Settings(request_timeout_s=HANG_S, segment_bytes=1 << 18)


def loader(folder, monkeypatch):
    """Return a function that imports a release as the module `program`. It has a file, so that nodes notice an edit."""
    numbers = count()

    def load(source):
        module, path = ModuleType("program"), folder / f"release_{next(numbers)}.py"
        path.write_text(source)
        module.__file__ = str(path)
        monkeypatch.setitem(sys.modules, "program", module)
        exec(compile(source, path, "exec"), vars(module))  # noqa: S102
        return module

    return load


class OneNode:
    """The address and the data directory of a real cluster of one node."""

    def __init__(self, folder):
        self.nodes, self.data = free_addresses(1), folder / "data"

    def node(self, settings=SETTINGS, **contents):
        return Node(1, self.nodes, data_dir=self.data, settings=settings, **contents)
