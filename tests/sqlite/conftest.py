"""Opens machines without a node."""

from contextlib import ExitStack

import pytest

from tests.sqlite.machines import Anything


@pytest.fixture
def start(tmp_path):
    """Opens a machine in a directory with this name, and closes it after the test."""
    with ExitStack() as opened:

        def start(kind=Anything, name="a"):
            (tmp_path / name).mkdir(exist_ok=True)
            machine = kind()
            machine.open(tmp_path / name)
            opened.callback(machine.close)
            machine.__totora_hooks__().show_file()  # A node does this once it runs.
            return machine

        yield start
