"""A change of the members must leave an original, which is a member that keeps the acknowledged values."""

import pytest

from totora.raft.core import effects as fx
from totora.raft.core import events as ev
from totora.raft.core.configuration import Wanted

from .changes import ask, wanted
from .cluster import Cluster


def with_originals(originals, possible=(), *, size=3, joiners=0):
    """Return a cluster that node 1 leads."""
    c = Cluster(size, is_founded=True, joiners=joiners)
    c.elect(1)
    c.advance(300)
    note(c, originals, possible)
    return c


def note(c, originals, possible=()):
    c.step(1, ev.OriginalsChanged(frozenset(originals), frozenset(possible)))


def change(c, add=(), remove=()):
    """Ask for a change, and return the refusals so far."""
    ask(c, add, remove)
    c.advance(3_000)
    return [effect.why for effect in c.found(1, fx.ChangeRefused)]


def roles(c, id=1):
    """Return the voters and the learners."""
    configuration = c.nodes[id].configuration
    assert not configuration.is_changing
    return configuration.voters, {member.id for member in configuration.members} - configuration.voters


@pytest.mark.parametrize("originals", [(), (1, 2), (2,)])
def test_leader_is_removed_unless_it_is_the_last_original(originals):
    c = with_originals(originals)
    assert change(c, remove=[1]) == []
    assert roles(c, 2) == ({2, 3}, set())


@pytest.mark.parametrize("id", [1, 2])
def test_removal_of_the_last_original_is_refused_with_the_steps_that_work(id):
    c = with_originals([id])
    (why,) = change(c, remove=[id])
    assert why.startswith(f"node {id} is still needed")
    assert f": demote node {id} with `totora members demote`, then remove node {id} " in why
    assert roles(c) == ({1, 2, 3}, set())


def test_refused_replacement_leaves_the_new_node_a_learner():
    c = with_originals([1], size=1, joiners=1)
    (why,) = change(c, [wanted(2)], [1])
    assert ": add node 2 with `totora members add`, then demote node 1 " in why
    assert roles(c) == ({1}, {2})


def test_last_original_can_be_demoted():
    c = with_originals([1])
    assert change(c, [Wanted(1, voter=False)]) == []
    assert roles(c, 2) == ({2, 3}, {1})


def test_learner_that_is_the_last_original_cannot_be_removed():
    c = with_originals([3])
    assert change(c, [Wanted(3, voter=False)]) == []
    (why,) = change(c, remove=[3])
    assert "SQLite: remove node 3 " in why
    assert roles(c) == ({1, 2}, {3})


@pytest.mark.parametrize("is_original", [True, False])
def test_change_waits_for_the_report_of_a_possible_original(is_original):
    c = with_originals([1], [2])
    assert change(c, remove=[1]) == []
    assert roles(c) == ({1, 2, 3}, set())
    note(c, [1, 2] if is_original else [1])
    c.advance(3_000)
    assert bool(c.found(1, fx.ChangeRefused)) != is_original
    assert roles(c, 2)[0] == ({2, 3} if is_original else {1, 2, 3})
