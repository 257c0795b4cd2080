"""`service.testing()` with commands that run once: it warns only about what still matters, and time passes as before."""

import random
import secrets
import time
import warnings
from datetime import UTC, datetime, timedelta
from itertools import pairwise
from typing import Final
from uuid import uuid4

import pytest

from support.waiting import HANG_S
from totora import Context, Service, Settings, Table, Transactional, command, query

pytestmark = pytest.mark.slow


class Tickets(Transactional):
    codes: Table[str, float]
    rings: list[datetime]
    cache: Final[dict[str, int]]

    def __init__(self):
        super().__init__()
        self.cache = {}

    @command
    def issue(self) -> str:
        code = f"{uuid4()} {secrets.token_hex()} {random.random()} {datetime.now(UTC)} {set('abc').pop()}"
        self.codes[code] = time.time()
        return code

    @command
    def remember(self) -> None:
        self.cache["a"] = 1

    @command
    def ring(self) -> None:
        self.rings.append(Context(self).now)
        Context(self).after(3_600, self.ring)

    @query
    def everything(self) -> tuple[list[str], list[datetime]]:
        return list(self.codes), self.rings


def service_of(tickets, execute_on=None):
    return Service(tickets, settings=Settings(request_timeout_s=HANG_S), execute_on=execute_on)


@pytest.mark.parametrize(("execute_on", "warns"), [(None, False), ("all", True)])
def test_clocks_and_random_numbers_are_reported_only_if_every_node_executes(execute_on, warns, caplog):
    tickets = Tickets()
    with service_of(tickets, execute_on).testing(), warnings.catch_warnings(record=True) as caught:
        warnings.simplefilter("always")
        assert [tickets.issue.wait()] == tickets.everything.wait()[0]
    assert bool(caught) == warns
    assert not caplog.records


@pytest.mark.parametrize("execute_on", [None, "all"])
def test_data_outside_the_state_is_reported(execute_on):
    tickets = Tickets()
    with service_of(tickets, execute_on).testing(), pytest.warns(RuntimeWarning, match="is not stored"):
        tickets.remember.wait()


@pytest.mark.parametrize("execute_on", [None, "all"])
def test_each_timer_runs_at_its_own_time(execute_on):
    service = service_of(tickets := Tickets(), execute_on)
    with service.testing():
        tickets.ring.wait()
        service.advance(timedelta(hours=10, minutes=30))
        rings = tickets.everything.wait()[1]
    assert [round((later - each) / timedelta(hours=1), 1) for each, later in pairwise(rings)] == [1] * 10
