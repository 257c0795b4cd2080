"""The live page in a real browser: it shows the leader, a failover, the loss of its own node, and text as text."""

import asyncio
import re
from pathlib import Path

import pytest

from support.browser import Page, browser
from support.long_timeouts import TIMEOUTS
from support.ports import free_addresses
from support.waiting import eventually, run
from tests.cli.shell import running_cluster
from tests.machinery import probe
from tests.monitoring.cluster import cluster
from totora import Settings
from totora.monitoring import Monitor
from totora.types import format_address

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


@pytest.fixture
def served(tmp_path):
    """A node in a process of its own, and the address of its page."""
    http = format_address(free_addresses(1)[1])
    with running_cluster(tmp_path, 1, ["--http", http]) as nodes:
        yield nodes, f"http://{http}/"


@pytest.fixture
def page(served):
    with browser() as chromium:
        page = chromium.page()
        page.call("Page.navigate", url=served[1])
        page.wait("document.title.startsWith('Node 1 leads')")
        yield page


@pytest.fixture
def three_nodes(tmp_path):
    """Three nodes in processes of their own, and a function that opens the page of one of them."""
    _, port = free_addresses(1)[1]
    with running_cluster(tmp_path, 3, ["--http", f"127.0.0.{{id}}:{port}"]) as nodes, browser() as chromium:

        def open_page(id):
            page = chromium.page()
            page.call("Page.navigate", url=nodes.wait_until(id, "monitor_started")["url"])
            page.wait("document.title.includes('leads')")
            return page

        yield nodes, open_page


AGE_S = r"""(([, count, unit]) => count * (unit === 'minute' ? 60 : 1))(
  $('summary').textContent.match(/^for (\d+) (second|minute)/))"""
"""The age of the leadership that the page shows."""


def test_restarted_follower_shows_the_age_of_the_leadership(three_nodes):
    nodes, open_page = three_nodes
    leader, _ = nodes.leader()
    follower = leader % 3 + 1
    open_page(leader).wait(f"{AGE_S} >= 10")
    nodes.kill(follower)
    nodes.start(follower)
    assert open_page(follower).run(AGE_S) >= 10


def test_frozen_node_is_not_connected_and_gets_the_warning_of_a_killed_node(three_nodes):
    nodes, open_page = three_nodes
    leader, _ = nodes.leader()
    frozen = leader % 3 + 1
    (follower,) = {1, 2, 3} - {leader, frozen}
    page = open_page(follower)
    with nodes.pause(frozen):
        page.wait("$('problems').textContent.includes('the cluster cannot lose another voter')")
        assert f"start node {frozen} at " in page.text("problems")
        assert page.text("nodes").count("1 of 2") == 2
    page.wait("$('nodes').textContent.split('2 of 2').length === 4")


def show_changed_state(page, changes):
    """Let the page show the answer of its node, with the fields of a JavaScript object replaced, from now on."""
    page.run(
        f"""fetch('cluster').then(response => response.json()).then(state => {{
          window.state = {{...state, ...{changes}}};
          window.fetch = async () => Response.json(window.state);
        }})"""
    )


def test_idle_link_to_a_node_that_the_leader_has_dropped_does_not_count(three_nodes):
    """Under load, the leader closes its connection to a frozen node, but that of a follower stays open."""
    nodes, open_page = three_nodes
    leader, _ = nodes.leader()
    frozen = leader % 3 + 1
    page = open_page(leader)
    page.wait("$('nodes').textContent.split('2 of 2').length === 4")
    statuses = f"""state.nodes.map(node => node.id === {frozen} ? {{id: node.id, error: 'frozen'}} : {{
      ...node, peers: node.peers.map(peer => ({{...peer, linked: node.id !== {leader} || peer.id !== {frozen}}})),
    }})"""
    show_changed_state(page, f"{{nodes: {statuses}}}")
    page.wait("$('nodes').textContent.includes('frozen')")
    assert page.text("nodes").count("1 of 2") == 2


def test_leader_that_does_not_report_its_age_is_shown_without_one(page):
    show_changed_state(page, "{leader_since_s: null}")
    page.wait("$('summary').textContent.startsWith('in term')")


def test_only_events_of_other_days_have_a_date(page):
    events = (
        "[new Date(2020, 2, 4), new Date()].map(date => ({time_s: date / 1000, level: 'info', text: 'it'}))"
    )
    show_changed_state(page, f"{{events: {events}}}")
    page.wait("$('events').rows[0].cells[1].textContent === 'it'")
    today, old = page.run("[...$('events').rows].map(row => row.cells[0].textContent)")
    assert "2020" in old
    assert not re.search(r"\d{4}", today)


def test_commands_are_code_and_ids_stay_on_one_line(page):
    text = "a transaction (ID 1-17) is slow; `totora terminate 1-17` ends `<b>it</b>`"
    events = f"[{{time_s: 0, level: 'info', text: {text!r}}}]"
    show_changed_state(page, f"{{problems: [{text!r}], events: {events}}}")
    page.wait("$('problems').textContent.includes('1-17')")
    assert page.text("problems") == text.replace("`", "")
    codes = "[...document.querySelectorAll('code')].map(code => code.textContent)"
    assert page.run(codes) == 2 * ["totora terminate 1-17", "<b>it</b>"]
    lines = "[...document.querySelectorAll('.id')].map(id => id.getClientRects().length)"
    for width in range(200, 400, 10):
        page.size(width, 780)
        assert page.run(lines) == [1, 1, 1, 1]


def test_page_of_a_removed_node_does_not_blame_the_cluster(three_nodes):
    nodes, open_page = three_nodes
    removed = nodes.leader()[0] % 3 + 1
    page = open_page(removed)
    assert nodes("members", "remove", str(removed)).code == 0
    page.wait("!document.title.includes('leads')")
    assert page.text("title") == f"Node {removed} was removed from the cluster"
    assert "open the page of a member" in page.text("summary")


def test_cards_show_what_their_titles_say(page):
    history = """[9, 2].map((value, index) => ({
      time_s: state.time_s - 2 + index, entries_per_s: value, unapplied_entries: value,
      commit_s: value, write_s: value, event_loop_s: value,
    }))"""
    show_changed_state(page, f"{{history: {history}}}")
    page.wait("$('plots').textContent.includes('9.0 s')")
    cards = (
        "[...$('plots').children].map(card => [...card.children].slice(0, 3).map(part => part.textContent))"
    )
    assert page.run(cards) == [
        ["Entries per second", "2", "max. 9"],
        ["Longest commit as leader", "9.0 s", "latest 2.0 s"],
        ["Longest write with sync", "9.0 s", "latest 2.0 s"],
        ["Entries to execute", "2", "max. 9"],
        ["Longest event loop delay", "9.0 s", "latest 2.0 s"],
    ]


def test_rate_is_no_higher_than_the_number_of_entries(page):
    page.wait("/max. [1-9]/.test($('plots').firstChild.textContent)")
    last_entry = page.run("$('nodes').rows[0].cells[5].textContent")
    assert page.run("$('plots').querySelector('p').textContent") == f"max. {last_entry}"


def test_phone_shows_all_columns_with_their_titles(page):
    page.size(360, 780)
    cells = """[...$('nodes').rows[0].cells].slice(4).map(cell =>
      [getComputedStyle(cell, '::before').content, cell.getBoundingClientRect().right <= innerWidth])"""
    assert page.run(cells) == [['"Behind "', True], ['"Last entry "', True], ['"Connected "', True]]


def test_node_prints_the_address_of_its_page(served):
    nodes, url = served
    assert [event["url"] for event in nodes.events(1) if event["event"] == "monitor_started"] == [url]


@pytest.mark.parametrize("width", [390, 1280])
def test_page_of_a_killed_leader_says_so(served, page, width):
    nodes, _ = served
    is_grey = "[...document.querySelectorAll('.wide, #plots')].map(part => getComputedStyle(part).filter === 'grayscale(1)')"
    page.size(width, 800)
    nodes.kill(1)
    page.wait("$('summary').className === 'bad'")
    assert page.text("title") == "Node 1 does not answer"
    assert page.run("document.title").startswith("Node 1 does not answer")
    assert all(page.run(is_grey))
    page.wait(r"Number($('summary').textContent.match(/The data below is (\d+) seconds old/)?.[1]) >= 3")
    assert page.run("document.documentElement.scrollWidth") <= width

    nodes.start()
    page.wait("document.title.startsWith('Node 1 leads')")
    assert page.text("title") == "Node 1 is the leader"
    assert "old" not in page.text("summary")
    assert not any(page.run(is_grey))


@pytest.mark.parametrize(
    "selector", ["#title", "#nodes td:nth-child(2)", "#problems li:last-child", "#events tr:last-child .text"]
)
def test_update_keeps_selected_text(page, selector):
    """The rest of the page still changes, and rows before the selected one come and go."""
    show_changed_state(page, "{problems: ['first problem', 'second problem']}")
    page.wait("$('problems').textContent.includes('second problem')")
    selected = page.run(
        f"(text => getSelection().setBaseAndExtent(text, 1, text, 9))(document.querySelector({selector!r}).firstChild),"
        "getSelection().toString()"
    )
    assert len(selected) == 8
    page.run(
        "state.problems.shift(); state.nodes[0].last_index = 777;"
        "state.events.push({time_s: state.time_s, level: 'info', text: 'a new event'})"
    )
    page.wait("$('events').rows[0].textContent.includes('a new event')")
    assert page.run("getSelection().toString()") == selected
    assert page.text("problems") == "second problem"
    assert "777" in page.text("nodes")
    assert page.run("[...$('events').rows].map(row => row.cells[1].textContent)") == page.run(
        "state.events.map(event => event.text).reverse()"
    )
