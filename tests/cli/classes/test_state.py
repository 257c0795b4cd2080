"""`totora state` with the events of an object."""

import json

import pytest

from support.ports import free_addresses
from support.waiting import HANG_S, run
from tests.cli.in_process import invoke
from totora import Events, Node, Replicated, Settings, command

pytestmark = pytest.mark.slow


class Seats(Replicated):
    changes = Events(str)

    @command
    def hold(self, seat: str) -> int:
        return self.changes.emit(seat)


def objects():
    return [Seats()]


def test_events_have_their_declared_name(tmp_path):
    async def write():
        seats, settings = Seats(), Settings(request_timeout_s=HANG_S)
        async with Node(1, free_addresses(1), objects=[seats], data_dir=tmp_path, settings=settings):
            await seats.hold("A1")
            return await seats.hold("A2")

    position = run(write())
    shown = invoke("state", "--data", str(tmp_path), "--objects", f"{__name__}:objects", "--json")
    assert json.loads(shown.stdout)["objects"] == {
        "Seats": {"changes": {"position": position, "events": ["A1", "A2"]}}
    }
