"""The table of rights is complete, and the parts of a node obey it, whichever condition denies a right."""

import sys
from pathlib import Path
from typing import get_args

import pytest

from tests.machinery import probe
from totora import SqliteMachine, Unavailable, command, query
from totora.sim import World
from totora.state.replica.judging.rights import ALSO_HOLD, DENIED, Condition, Right, Rights


class Numbers(SqliteMachine):
    tables = "CREATE TABLE t (n)"

    @command
    def add(self, number: int) -> None:
        self.db.execute("INSERT INTO t VALUES (?)", (number,))

    @query
    def count(self) -> int:
        return self.db.execute("SELECT count(*) FROM t").fetchone()[0]


def at_a_single_node(check):
    async def scenario(world):
        await world.start_all()
        leader = await world.elected()
        await leader.machine.add(1)
        await check(leader, probe.replica(leader.running).auditor)

    World(1, size=1, machine=Numbers).run(scenario)


def test_each_condition_denies_a_right_and_each_right_can_be_denied():
    assert list(DENIED) == list(Condition)
    assert all(DENIED.values())
    assert {right for rights in DENIED.values() for right in rights} == set(get_args(Right))


@pytest.mark.parametrize("condition", Condition)
def test_condition_denies_exactly_the_rights_of_its_row(condition):
    rights = Rights({each: lambda each=each: each is condition for each in Condition})
    assert {right for right in get_args(Right) if rights.why_not(right)} == set(DENIED[condition])


@pytest.mark.parametrize("condition", Condition)
def test_files_are_no_way_around_the_table(condition):
    """Processes that read the file directly must not see what the node withholds from its callers or its members."""
    # A node that is unusable or outvoted has the rights of those rows too.
    denied = {right for each in (condition, *ALSO_HOLD.get(condition, ())) for right in DENIED[each]}
    assert "read locally" in denied or not denied & {"admit", "answer", "query"}
    assert "show" in denied or "send" not in denied


def test_first_condition_gives_the_reason():
    rights = Rights({Condition.QUARANTINED: lambda: "it differs", Condition.HALTED: lambda: "it has halted"})
    assert rights.why_not("admit") == "it has halted"
    assert rights.why_not("admit", apart_from=[Condition.HALTED]) == "it differs"


def test_some_node_tests_each_condition():
    """A node with SQLite methods has all parts that define conditions."""

    async def check(_, auditor):
        assert auditor.rights._tests.keys() == set(Condition)
        assert not any(map(auditor.rights.is_in, Condition))

    at_a_single_node(check)


def test_calls_are_refused_with_the_reason_of_the_table():
    async def check(host, auditor):
        for reason in "it is being painted", None:
            auditor.rights.define(Condition.DAMAGED, lambda reason=reason: reason)
            probe.applier(host.running).review_release()
            if reason:
                with pytest.raises(Unavailable, match=reason):
                    await host.machine.count()
        assert await host.machine.count() == 1

    at_a_single_node(check)


def test_manual_has_a_row_for_each_right_and_condition(monkeypatch):
    monkeypatch.syspath_prepend(Path(__file__).parents[2] / "docs")
    monkeypatch.delitem(sys.modules, "tables", raising=False)
    import tables

    assert len(list(tables.rights_of_a_node())) == 1 + len(get_args(Right))
    rows = {name: (meaning, denied) for name, meaning, denied in tables.conditions_of_a_node()}
    assert len(rows) == 1 + len(Condition)
    assert rows["quarantined"] == (
        "It is outvoted, and has recorded that on disk.",
        "admit, lead, count, log, send, supply, migrate, show, read locally",
    )
