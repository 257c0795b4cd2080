"""A wrong argument of a public call stops no node, does not hang, and affects no other call."""

import random
import warnings

import pytest

from tests.facade.simulated.calls import (
    ADDRESS,
    NUMBERS,
    ROWS,
    DerivedStr,
    cells_of,
    public_calls,
)
from tests.facade.simulated.site import PLACES, Site
from tests.facade.simulated.states import STATES
from totora import Client, Node

ON_DISK = ("stored", "sqlite", "methods", "connections")
"""The states that need real files, so that their whole tables take minutes."""


def check_cells(state, place, cells):
    current = None

    async def scenario(site):
        nonlocal current
        for cell in cells:
            current = cell
            await site.check(cell)

    try:
        with warnings.catch_warnings():
            warnings.simplefilter("ignore", RuntimeWarning)  # Some values are converted with a warning.
            Site(state, place).run(scenario)
    except BaseException as error:
        error.add_note(f"the last call was {current}")
        raise


def sample(state, place, count):
    cells = cells_of(PLACES[place])
    return random.Random(f"{state} {place}").sample(cells, min(count, len(cells)))


def test_each_public_call_has_a_row():
    assert ROWS.keys() == public_calls(Node).keys() | public_calls(Client).keys()


@pytest.mark.parametrize(
    ("state", "place"), [("classes", "leader"), ("memory", "follower"), ("log", "client")]
)
def test_sample_of_wrong_arguments_stays_with_the_caller(state, place):
    check_cells(state, place, sample(state, place, 40))


@pytest.mark.parametrize("place", PLACES)
@pytest.mark.parametrize(
    "state",
    [
        pytest.param(state, marks=pytest.mark.release if state in ON_DISK else pytest.mark.slow)
        for state in STATES
    ],
)
def test_wrong_arguments_stay_with_the_caller(state, place):
    check_cells(state, place, cells_of(PLACES[place]))


@pytest.mark.slow
@pytest.mark.parametrize("place", PLACES)
@pytest.mark.parametrize("state", ON_DISK)
def test_wrong_arguments_stay_with_the_caller_of_a_machine_on_disk(state, place):
    """The cells whose values reach the machine, and a sample of the others."""
    of_state = [cell for cell in cells_of(PLACES[place]) if cell.parameter in ("command", "query", "key")]
    check_cells(state, place, of_state + sample(state, place, 100))


@pytest.mark.slow
@pytest.mark.parametrize("place", PLACES)
def test_equal_number_of_another_type_names_a_node(place):
    async def scenario(site):
        caller = site.caller
        for convert in NUMBERS.values():
            assert await caller.transfer(convert(3)) == 3
            await site.restore_leader()
            repaired = [convert(2)] if place == "client" else []
            source = (await caller.repair(*repaired, convert(3))).source
            assert (type(source), source) == (int, 3)
        for convert in NUMBERS["IntEnum"], NUMBERS["DerivedInt"]:
            assert (await caller.members.demote(convert(3))).members[2].role == "learner"
            assert (await caller.members.promote(convert(3))).members[2].role == "voter"

    Site("memory", place).run(scenario)


@pytest.mark.slow
@pytest.mark.parametrize("place", PLACES)
def test_voter_counts_by_its_truth(place):
    async def scenario(site):
        members = site.caller.members
        for convert in int, *NUMBERS.values():
            await members.remove(4, if_needed=True)
            added = await members.add(4, ("host-4", ADDRESS[1]), voter=convert(0))
            assert added.members[3].role == "learner"
            await members.demote(3)
            assert (await members.add(3, ADDRESS, voter=convert(1))).members[2].role == "voter"

    Site("log", place).run(scenario)


@pytest.mark.slow
@pytest.mark.parametrize("place", PLACES)
def test_host_may_be_a_subclass_of_str(place):
    async def scenario(site):
        added = await site.caller.members.add(4, (DerivedStr("host-4"), ADDRESS[1]), voter=False)
        assert added.members[3].host == "host-4"

    Site("log", place).run(scenario)
