"""A release changes the type that `apply` returns. Nodes compare the results that allow it, and name the others."""

import random

import pytest

from tests.promises.kinds import MEMORY, STORED, Kind
from tests.promises.site import Site
from totora import CommandFailed, ReplayMismatch
from totora.cli.commands.status import report
from totora.state.machine.result_members import result_members, returned, uncomparable
from totora.state.replica.evidence.checksum_writer import ChecksumWriter

TYPES = """
import msgspec
from collections.abc import Sequence
from typing import Literal, TypedDict

class Total(msgspec.Struct, tag=True):
    cents: int
    {field}

class Other(msgspec.Struct, tag=True):
    name: str

class Row(TypedDict):
    cents: int
"""
APPLY = {
    "memory": """
    def apply(self, amount: int) -> {returns}:
        self.cents = n = self.cents + price(amount)
        return n if amount == 10 else {result}
""",
    "stored": """
    def apply(self, amount: int, index: int) -> {returns}:
        self.write(index, n := self.read()[1] + price(amount))
        return n if amount == 10 else {result}
""",
}
SOURCES = {
    "memory": MEMORY,
    "replay": MEMORY.partition("    def snapshot")[0],
    # Without `content`, only results can show a difference.
    "stored": STORED.partition("    def content")[0],
}
UNIT = 'unit: str = "cents"'


def release(returns, result="n", field=""):
    return returns, result, field


COMPARABLE = {
    "added member": (release("int | Total", "Total(n)"), release("int | Total | Other", "Total(n)")),
    "added None": (release("int"), release("int | None")),
    "removed member": (release("int | Total"), release("int")),
    "edited member that is not returned": (release("int | Total"), release("int | Total", field=UNIT)),
    "edited member that other commands return": (
        release("int | Total", "Total(n) if amount == 1 else n"),
        release("int | Total", "Total(n) if amount == 1 else n", UNIT),
    ),
    "widened member that other commands return": (
        release("int | list[Total]", "[Total(n)] if amount == 1 else n"),
        release("int | list[Total | Other]", "[Total(n)] if amount == 1 else n"),
    ),
    "list for a Sequence": (
        release("int | Sequence[int]", "[n]"),
        release("int | Sequence[int] | None", "[n]"),
    ),
    "tuple for a list": (release("int | list[int]", "(n,)"), release("int | list[int] | None", "(n,)")),
    "Literal": (
        release("int | Literal['a', 'b']", "'ab'[n > 15]"),
        release("int | Literal['a', 'b'] | None", "'ab'[n > 15]"),
    ),
    "TypedDict": (release("int | Row", "Row(cents=n)"), release("int | Row | None", "Row(cents=n)")),
}
"""Pairs of releases whose results show an unmarked edit."""

UNCOMPARABLE = {
    "None instead of -1": (release("int", "-1"), release("int | None", "None"), "no None"),
    "0 instead of a member": (
        release("int | Total", "Total(n)"),
        release("int", "0"),
        "type of apply has changed",
    ),
    "new field": (release("int | Total", "Total(n)"), release("int | Total", "Total(n)", UNIT), "no Total"),
    "widened member": (
        release("int | list[Total]", "[Total(n)]"),
        release("int | list[Total | Other]", "[Total(n)]"),
        "no list[Total | Other]",
    ),
}
"""Pairs of releases with equal states, and the reason that the status must give."""


@pytest.fixture
def run(tmp_path, monkeypatch):
    def run(kind, first, second, scenario, rate=1):
        def kind_of(returns, result, field):
            apply = APPLY.get(kind, APPLY["memory"]).format(returns=returns, result=result)
            return Kind(TYPES.format(field=field) + SOURCES[kind] + apply)

        async def with_second_release(site):
            site.kind = kind_of(*second)
            site.edit(rate)
            await scenario(site)

        Site(kind_of(*first), tmp_path, monkeypatch).run(with_second_release)

    return run


async def send_commands(site, id):
    for amount in 1, 2, 1, 2:
        await site.at[id].add(amount)
    await site.world.sleep(7)


async def deploy_one_node(site, leader):
    """Give node 3 the second release, and let both releases execute commands."""
    await site.world.sleep(6)
    await site.hosts[3].stop()
    await site.start(3)
    await site.at[3].total(timeout_s=30)
    await site.node(1).transfer(leader)
    await send_commands(site, leader)


async def replay(site):
    await send_commands(site, 1)
    await site.hosts[3].stop()
    await site.start(3)


def printed_status(site):
    found = {id: site.node(id).status() for id in site.running}
    return "\n".join(report(found, site.world.nodes, width=None, colorful=False))


@pytest.mark.slow
@pytest.mark.parametrize("rate", [1, 2])
@pytest.mark.parametrize(("kind", "leader"), [("memory", 1), ("memory", 3), ("stored", 1)])
@pytest.mark.parametrize("name", COMPARABLE)
def test_deploy_raises_an_alarm_only_with_an_unmarked_edit(run, name, kind, leader, rate):
    async def scenario(site):
        await deploy_one_node(site, leader)
        assert site.node(3).status().quarantined == bool(site.problems()) == (rate == 2)

    run(kind, *COMPARABLE[name], scenario, rate)


@pytest.mark.parametrize("name", ["added member", "edited member that other commands return"])
def test_replay_with_an_unmarked_edit_is_refused(run, name):
    async def scenario(site):
        with pytest.raises(ReplayMismatch):
            await replay(site)

    run("replay", *COMPARABLE[name], scenario, rate=2)


@pytest.mark.slow
@pytest.mark.parametrize(("kind", "leader"), [("memory", 1), ("memory", 3), ("stored", 1)])
@pytest.mark.parametrize("name", UNCOMPARABLE)
def test_status_names_results_that_cannot_be_compared_until_the_deploy_ends(run, name, kind, leader):
    *releases, reason = UNCOMPARABLE[name]

    async def scenario(site):
        await deploy_one_node(site, leader)
        assert not site.problems()
        assert f"node {3 if leader == 1 else 1} cannot compare all results" in printed_status(site)
        assert leader == 3 or reason in printed_status(site)
        assert site.logged("results_not_compared")
        await site.deploy()
        await send_commands(site, 1)
        assert not site.problems()
        assert "cannot compare" not in printed_status(site)

    run(kind, *releases, scenario)


@pytest.mark.slow
def test_status_is_silent_about_a_member_that_no_command_returns(run):
    async def scenario(site):
        await deploy_one_node(site, 1)
        assert "cannot compare" not in printed_status(site)

    run("memory", *COMPARABLE["added member"], scenario)


@pytest.mark.slow
def test_status_names_a_leader_that_does_not_log_its_types(run, monkeypatch):
    monkeypatch.setattr(ChecksumWriter, "_returned", lambda self: {})

    async def scenario(site):
        await deploy_one_node(site, 1)
        assert not site.problems()
        assert "does not log which types it has returned" in printed_status(site)

    run("memory", *COMPARABLE["added member"], scenario, rate=2)


@pytest.mark.slow
@pytest.mark.parametrize("rate", [1, 2])
def test_stored_machine_compares_the_results_beside_its_dictionaries(run, rate):
    first = release("int | dict[str, int]", "{'cents': n} if amount == 1 else n")
    second = release("int | dict[str, int]", "{'cents': n, 'fee': 0} if amount == 1 else n")

    async def scenario(site):
        await deploy_one_node(site, 1)
        assert bool(site.problems()) == (rate == 2)
        assert "returns a type such as dict" in printed_status(site)

    run("stored", first, second, scenario, rate)


@pytest.mark.parametrize("seed", range(20))
def test_result_is_compared_only_if_both_releases_have_both_of_its_types(seed):
    """The leader returns `int | str | bytes` and the follower `int | str | None`, which may lack the first results."""
    rng = random.Random(seed)
    shared = [int, str, CommandFailed]
    for _ in range(200):
        count, offset = rng.randrange(1, 9), rng.choice([0, 0, 1])
        theirs = rng.choices([*shared, bytes], k=offset + count)
        mine = [type(None) if each is bytes else each for each in theirs[offset:]]
        if is_edited := rng.random() < 0.5:
            mine[rng.randrange(count)] = rng.choice([*shared, type(None), list])
        logged = returned(result_members(int | str | bytes), theirs)
        ignored = uncomparable(result_members(int | str | None), mine, logged, offset)
        needed = [
            not (one in shared and other in shared) for one, other in zip(mine, theirs[offset:], strict=True)
        ]
        assert all(is_ignored >= is_needed for is_ignored, is_needed in zip(ignored, needed, strict=True))
        if not is_edited and bytes not in theirs[:offset]:
            assert list(ignored) == needed
