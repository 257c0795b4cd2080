"""A release may encode its results and snapshots in another way. That shows neither a difference nor an agreement."""

import asyncio

import pytest

from tests.promises.kinds import MEMORY, VARYING_SNAPSHOTS, Kind
from tests.promises.site import Site

WITHOUT_SNAPSHOTS = MEMORY.partition("    def snapshot")[0]
AS_TEXT = """
    def apply(self, amount: int) -> str:
        self.cents += price(amount)
        return f"{self.cents} cents"
"""


@pytest.fixture
def run(tmp_path, monkeypatch):
    return lambda source, scenario: Site(Kind(source), tmp_path, monkeypatch).run(scenario)


@pytest.mark.parametrize("rate", [1, 2])
def test_replay_with_another_type_of_result_is_not_reported_as_agreeing(run, rate):
    """The node cannot tell the harmless release from the other one."""

    async def scenario(site):
        await site.world.sleep(6)
        site.edit(rate, AS_TEXT)
        await site.deploy()
        for id in site.running:
            why = site.node(id).status().why or ""
            assert "from entry 3 on were executed again without a comparison" in why
            assert await site.probe(id) == 200
        assert {each["node"] for each in site.logged("replay_unverified")} == {1, 2, 3}
        await site.at[1].add(1)
        await site.world.sleep(6)
        await site.deploy()
        assert not site.problems()

    run(WITHOUT_SNAPSHOTS, scenario)


@pytest.mark.slow
def test_equal_results_of_another_type_cause_no_warning(run):
    async def scenario(site):
        await site.world.sleep(6)
        site.edit(
            more=AS_TEXT.replace("-> str", "-> int | None").replace('f"{self.cents} cents"', "self.cents")
        )
        await site.deploy()
        assert not site.problems()

    run(WITHOUT_SNAPSHOTS, scenario)


SILENT = MEMORY.replace("self.cents if amount else 0", "10")
"""Its results show no difference."""
FORMATS = {
    "the same": "",
    "another part": """
    def snapshot(self):
        return iter([b"%d" % self.cents, b" "])
""",
    "of each process": VARYING_SNAPSHOTS,
    "of each call": VARYING_SNAPSHOTS.replace("id(self)", "next(self.calls)")
    + "    calls = iter(range(10**9))\n",
}


@pytest.mark.slow
@pytest.mark.parametrize("is_busy", [False, True])
@pytest.mark.parametrize("way", ["first", "last", "join"])
@pytest.mark.parametrize(
    ("name", "rate"), [*((name, 1) for name in FORMATS), ("the same", 2), ("another part", 2)]
)
def test_new_format_raises_an_alarm_only_with_another_state(run, name, rate, way, is_busy):
    """A node executes a command of the old release: as the first or last one of a deploy, or as a new member."""

    async def keep_busy(site):
        while True:
            await site.caller.add(0, timeout_s=60)
            await asyncio.sleep(0.2)

    async def scenario(site):
        id = 4 if way == "join" else 3
        if way != "join":
            await site.hosts[3].stop()
        await site.caller.add(1)
        await site.world.sleep(7)
        site.edit(rate, FORMATS[name] + "\n    edited = True\n")
        if way != "first":
            await site.deploy()
        task = site.world.task(keep_busy(site)) if is_busy else None
        await (site.join(4) if way == "join" else site.start(3))
        await site.world.sleep(8)
        if task is not None:
            task.cancel()
        await site.expect_total(11)
        assert bool(site.node(id).status().unacknowledged) == bool(site.logged("diverged")) == (rate == 2)
        assert await site.probe(id) == (503 if rate == 2 else 200)

    run(SILENT, scenario)


@pytest.mark.slow
def test_varying_bytes_raise_no_alarm_after_a_command_of_the_new_release(run):
    async def scenario(site):
        await site.hosts[3].stop()
        site.edit(1, VARYING_SNAPSHOTS + "\n    edited = True\n")
        await site.world.sleep(1)
        await site.deploy()
        await site.caller.add(1)
        await site.world.sleep(7)
        await site.start(3)
        await site.world.sleep(12)
        assert not site.logged("diverged")

    run(SILENT, scenario)
