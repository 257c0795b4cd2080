"""A plain command that raises an exception outside of `Exception` leaves its entry incomplete, so the node must stop."""

import builtins

import pytest

from support.ports import free_addresses
from totora import Node, NodeStopped, RaftError, Replicated, command

pytestmark = pytest.mark.slow


class Tally(Replicated):
    count: int = 0

    @command
    def add(self, error: str) -> None:
        self.count += 1
        if error:
            raise getattr(builtins, error)


@pytest.mark.parametrize("error", ["SystemExit", "KeyboardInterrupt"])
def test_node_stops_instead_of_leading_without_progress(error, tmp_path):
    with Node(1, free_addresses(1), objects=[tally := Tally()], data_dir=tmp_path):
        with pytest.raises(RaftError):
            tally.add.wait(error)
        with pytest.raises(NodeStopped):
            tally.add.wait("")
