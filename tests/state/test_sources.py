"""Explores all short life cycles of small clusters with the real `decide` and `choose_sources`.

A comparison is one step here, so the model has fewer races than the nodes. An edit stands for another build of SQLite too:
both give an entry another effect than the one that was acknowledged.
"""

from collections import deque
from itertools import product
from typing import NamedTuple

import pytest

from totora.raft.core.configuration import Configuration, Member
from totora.raft.core.messages import DataReport, Provenance, StateReport, StateView
from totora.state.replica.repairing.verdict import (
    Claim,
    choose_sources,
    confirms_copy,
    decide,
    disputed_replays,
)

GOOD, DAMAGED, EDITED = range(3)
INDEX = 2


class Node(NamedTuple):
    state: int = GOOD
    is_up: bool = True
    is_replayed: bool = False
    is_changed: bool = False
    is_quarantined: bool = False
    copied_from: int | None = None


def changed(nodes, id, **fields):
    return (*nodes[:id], nodes[id]._replace(**fields), *nodes[id + 1 :])


def configuration(nodes):
    ids = range(len(nodes))
    return Configuration(tuple(Member(id, "host", id) for id in ids), frozenset(ids))


def reports(nodes, leader):
    def report(node):
        checksum = 0 if node.state == nodes[leader].state else 1 + node.state
        return StateReport(
            (StateView(INDEX, checksum, node.is_replayed, 1),),
            is_quarantined=node.is_quarantined,
            is_trusted=not (node.is_replayed and checksum),
            provenance=Provenance(node.is_changed, node.copied_from),
        )

    return {id: report(node) for id, node in enumerate(nodes) if node.is_up}


def sources(nodes, leader, id):
    claim = Claim("outvoted", 1) if nodes[id].is_quarantined else Claim("contradicted", INDEX)
    found = reports(nodes, leader)
    return choose_sources(id, claim, found, found.keys() - {id}, configuration(nodes)).sources


def compared(nodes, leader):
    found, members = reports(nodes, leader), configuration(nodes)
    for id, report in found.items():
        verdict = decide(id, found, members)
        if verdict and verdict.kind == "outvoted" and not nodes[id].is_replayed:
            nodes = changed(nodes, id, is_quarantined=True)
        if confirms_copy(id, INDEX, found, members):
            nodes = changed(nodes, id, copied_from=None)
        if not report.views[0].checksum and not nodes[leader].is_replayed:
            nodes = changed(nodes, id, is_replayed=False, is_changed=False)
    return nodes


def check_replacement(nodes, id, source):
    """The promise: two good states that can be reached are safe, and an edit never replaces a good original."""
    good = [each for each in nodes if each.is_up and each.state == GOOD]
    if nodes[id].state == GOOD and nodes[source].state == DAMAGED and len(good) >= 2:
        assert all(each.is_changed for each in good), ("a loss that no change explains", nodes, id, source)
    if nodes[id].state == GOOD and not nodes[id].is_replayed:
        assert nodes[source].state != EDITED or not nodes[source].is_replayed, (
            "a replay replaced an original",
            nodes,
        )


def check_progress(nodes, leader, id):
    """No operator is needed if all others are good originals, and two of them or a change speak against this replay."""
    others = [each for at, each in enumerate(nodes) if at != id and each.is_up]
    is_clear = all(each.state == GOOD and not (each.is_replayed or each.is_quarantined) for each in others)
    holders = sum(each.copied_from is None for each in others)
    if is_clear and others and (nodes[id].is_changed or holders >= 2):
        assert sources(nodes, leader, id), ("a deadlock", nodes, id)


def steps(state, size_max):
    nodes, leader, may_damage = state
    has_leader = nodes[leader].is_up and not nodes[leader].is_quarantined
    for id, node in enumerate(nodes):
        if may_damage and node.state == GOOD:
            yield changed(nodes, id, state=DAMAGED), leader, False
        if not node.is_up:
            started = changed(nodes, id, is_up=True, is_replayed=True)
            yield started, leader, may_damage
            yield changed(started, id, is_changed=True), leader, may_damage
            if node.state == GOOD and not node.is_quarantined:
                yield changed(started, id, is_changed=True, state=EDITED), leader, may_damage
            continue
        yield changed(nodes, id, is_up=False), leader, may_damage
        if not (node.is_quarantined or node.is_replayed):
            yield nodes, id, may_damage
        is_contradicted = has_leader and node.is_replayed and node.state != nodes[leader].state
        if is_contradicted and not node.is_quarantined:
            check_progress(nodes, leader, id)
        for source in sources(nodes, leader, id) if is_contradicted or node.is_quarantined else ():
            check_replacement(nodes, id, source)
            copy = nodes[source]._replace(copied_from=source)
            yield (*nodes[:id], copy, *nodes[id + 1 :]), leader, may_damage
    yield tuple(each._replace(is_up=False) for each in nodes), leader, may_damage
    if has_leader:
        yield compared(nodes, leader), leader, may_damage
        if len(nodes) < size_max:
            yield (*nodes, nodes[leader]._replace(copied_from=leader)), leader, may_damage


@pytest.mark.slow
@pytest.mark.parametrize(
    ("size", "size_max", "depth"),
    [(1, 2, 6), (2, 2, 7), (3, 3, 8), (3, 5, 6)],
)
def test_no_life_cycle_loses_good_states_or_needs_an_operator_in_vain(size, size_max, depth):
    first = (Node(),) * size, 0, True
    seen, waiting = {first}, deque([(first, 0)])
    while waiting:
        state, count = waiting.popleft()
        for after in steps(state, size_max):
            if after not in seen and count < depth - 1:
                seen.add(after)
                waiting.append((after, count + 1))


def test_copies_do_not_outvote_originals():
    nodes = (
        Node(DAMAGED),
        Node(),
        Node(),
        Node(DAMAGED, copied_from=0),
        Node(DAMAGED, copied_from=3),
    )
    assert compared(nodes, 0) == nodes


def test_two_holders_do_not_outweigh_a_majority():
    nodes = (
        Node(DAMAGED),
        Node(DAMAGED),
        *[Node(is_replayed=True)] * 3,
    )
    assert not sources(nodes, 0, 2)


def test_changed_replays_do_not_outweigh_an_original():
    nodes = (Node(), *[Node(EDITED, is_replayed=True, is_changed=True)] * 2)
    assert sources(nodes, 0, 1) == (0,)
    nodes = changed(nodes, 2, is_replayed=False)
    assert sources(nodes, 0, 1) == (0,)
    assert not compared(nodes, 0)[0].is_quarantined


def test_one_original_does_not_replace_an_unchanged_replay():
    assert not sources((Node(DAMAGED), Node(is_replayed=True), Node(is_up=False)), 0, 1)


def repeated(builds, leaders):
    """The values and reports of members with these builds of SQLite, after one record of each leader and a comparison."""
    values = [(build,) * len(leaders) for build in builds]

    def report(id):
        foreign = [at for at, leader in enumerate(leaders) if builds[leader] != builds[id]]
        index = len(leaders) + 1
        return StateReport(
            (StateView(index, builds[id] - builds[leaders[-1]], bool(foreign), index),),
            is_trusted=True,
            applied_index=index,
            data=DataReport(min(foreign, default=index), None, 0, 0, ""),
            provenance=Provenance(bool(foreign)),
        )

    return values, {id: report(id) for id in range(len(builds))}


@pytest.mark.parametrize("size", [1, 2, 3])
def test_records_of_other_builds_end_in_a_copy_of_acknowledged_values_or_in_a_dispute(size):
    for builds, leaders in product(product(range(3), repeat=size), product(range(size), repeat=3)):
        values, found = repeated(builds, leaders)
        acknowledged = tuple(builds[leader] for leader in leaders)
        assert bool(disputed_replays(found)) == (acknowledged not in values)
        for id in (id for id in found if values[id] != acknowledged):
            claim = Claim(
                "contradicted", len(leaders) + 1, found[id].data.original_index + 1, needs_original=True
            )
            choice = choose_sources(id, claim, found, found.keys() - {id}, configuration(builds))
            assert {values[source] for source in choice.sources} == {acknowledged} & set(values)
