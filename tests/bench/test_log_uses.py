"""Tests of the benchmark of the ways to use the log."""

import asyncio
import json

import pytest

from bench.cases import compare
from bench.cases.log_uses import main
from bench.harness.log_loads import APPEND, ASYNC_FOR, FOR
from bench.harness.readers import watching
from bench.harness.worker import load
from bench.report.log_uses import RATIOS, ROWS, log_uses
from bench.report.results import Case, Results
from bench.report.summary import LIBRARIES
from support.ports import free_addresses
from support.waiting import run
from totora import Node
from totora.sim.world import World


def page_of(lines):
    results = Results(False, "commit", "date", "hardware", [], {"log_uses": Case(lines=lines)})
    return " ".join(log_uses(results).split())


def rates(system, load, *per_s):
    return {"system": system, "load": str(load), "per_s": list(per_s)}


def test_every_library_gets_entries_of_one_kilobyte():
    names = [
        system.name for system, loads in compare.PUBLISHED for each in loads if each.payload_bytes == 1024
    ]
    assert names == ["totora", *LIBRARIES]


def test_each_round_has_its_own_ratio():
    text = page_of([rates("totora", APPEND, 100, 200, 400), rates("channels", APPEND, 70, 100, 320)])
    assert "have 0.70 (0.50 to 0.80) times the rate of `propose`" in text
    assert "`for` takes 3.00 times as long" in page_of(
        [rates("totora", ASYNC_FOR, 90), rates("totora", FOR, 30)]
    )


def test_missing_round_leaves_the_rates_but_no_ratio():
    text = page_of([rates("totora", APPEND, 100, 200), rates("channels", APPEND, 140)])
    assert "TCP | 140 |" in text
    assert "times" not in text


@pytest.mark.parametrize("via", [ASYNC_FOR.via, FOR.via])
def test_reading_back_counts_the_entries_of_whole_passes(via):
    async def scenario():
        async with Node(1, free_addresses(1), entry_type=bytes, data_dir=":memory:") as node:
            await node.append([b"x"] * 7)
            return await load(node, {"via": via, "seconds": 0})

    assert run(scenario())["commits"] == 7


@pytest.mark.release
def test_request_waits_for_the_slowest_watch(monkeypatch):
    async def scenario(world):
        await world.start_all()
        node = (await world.elected()).running
        watch, delays_s = node.watch, [0, 0.3, 0.1]

        async def delayed(index):
            delay_s = delays_s.pop()
            async for entry in watch(index):
                await asyncio.sleep(delay_s)
                yield entry

        monkeypatch.setattr(node, "watch", delayed)
        async with watching(node, 3, b"x") as request:
            began_ns = world.loop.now_ns
            await request()
            assert 0.3 <= (world.loop.now_ns - began_ns) / 1e9 < 0.4
        await world.stop_all()

    World(1, size=1, entry_type=bytes).run(scenario)


@pytest.mark.release
def test_small_run_has_every_row_and_ratio(tmp_path, capsys):
    main(["--rounds=1", "--seconds=0.05", "--entries=100", f"--folder={tmp_path}"])
    text = page_of([json.loads(line) for line in capsys.readouterr().out.splitlines()])
    assert [title for title in ROWS if f"| {title} |" not in text] == []
    assert text.count(" times ") == len(RATIOS)
