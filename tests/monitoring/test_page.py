"""The live page in a real browser: it shows the leader, a failover, and text from other hosts as text."""

from __future__ import annotations

import asyncio
from pathlib import Path

import pytest

from support.browser import Page, browser
from support.long_timeouts import TIMEOUTS
from support.waiting import eventually, run
from tests.machinery import probe
from tests.monitoring.cluster import cluster
from totora import Settings
from totora.monitoring import Monitor

pytestmark = pytest.mark.slow


def test_page_shows_a_failover(tmp_path: Path) -> None:
    async def scenario() -> None:
        async with cluster(3, tmp_path, Settings(**TIMEOUTS)) as members:
            await members[0][1].add()
            leader = await eventually("a leader", lambda: members[0][0].status().leader)
            watched = members[leader % 3][0]
            probe.runtime(watched)._log("warning", "peer_trouble", peer="<b>x</b>", why="<img src=x>")
            async with Monitor(watched).listen("127.0.0.1:0") as (host, port):
                with browser() as chromium:
                    page: Page = await asyncio.to_thread(chromium.page)
                    await asyncio.to_thread(page.call, "Page.navigate", url=f"http://{host}:{port}/")
                    title = "document.getElementById('title')?.textContent"
                    await asyncio.to_thread(page.wait, f"{title} === 'Node {leader} is the leader'")
                    assert (
                        await asyncio.to_thread(page.run, "document.querySelectorAll('#nodes tr').length")
                        == 3
                    )
                    assert "<b>x</b>: <img src=x>" in await asyncio.to_thread(page.text, "events")
                    _, stopped_port = members[leader - 1][0].address
                    await members[leader - 1][0].stop()
                    await asyncio.to_thread(
                        page.wait,
                        f"{title}.endsWith('is the leader') && {title} !== 'Node {leader} is the leader'",
                    )
                    await asyncio.to_thread(
                        page.wait, f"$('problems').textContent.includes(':{stopped_port}')"
                    )
                    shown = await asyncio.to_thread(page.text, "nodes")
                    assert "no answer" in shown
                    assert f":{stopped_port}" in shown
                    await asyncio.to_thread(page.wait, "$('plots').textContent.includes('max.')")

    run(scenario())
