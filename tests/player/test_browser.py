"""Drives the page of the run player in a real browser, with the mouse and the keyboard."""

import math
from collections.abc import Iterator
from pathlib import Path

import pytest

from docs.runs import RUNS, page_of
from support.browser import Page, browser
from tests.player.runs import HOSTILE, hostile_trace, trace_with_a_violation
from totora.cli.commands.replay import failures_of
from totora.player import Note, make_page
from totora.trace.check import check_trace
from totora.trace.records import BatchRef, Header, Started, dump_record

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def page() -> Iterator[Page]:
    with browser() as running:
        yield running.page()


@pytest.fixture
def broken(page: Page, tmp_path: Path) -> Page:
    """The page of a run with a seeded bug."""
    lines = trace_with_a_violation()
    file = tmp_path / "broken.html"
    file.write_text(make_page(lines, title="broken", failures=failures_of(check_trace(lines))), "utf-8")
    page.size(1300, 800)
    page.open(file.as_uri())
    return page


def test_reader_steps_to_the_violation(broken: Page) -> None:
    """The page opens at the violation. From the beginning, the keyboard leads there step by step."""
    why = broken.text("why")
    assert "HandleRequestVoteRequest" in why
    broken.press("Home")
    assert broken.text("why") != why
    steps = int(broken.run("run.rows.length")) - 1
    for _ in range(steps):
        broken.press("ArrowDown")
    assert broken.text("why") == why
    broken.press("ArrowUp")
    assert broken.text("why") != why
    broken.click_on("failure")
    assert broken.text("why") == why


def test_play_and_pause(broken: Page) -> None:
    broken.press("Home")
    broken.run("document.getElementById('speed').value = '200'")
    broken.click_on("play")
    broken.wait("current > run.rows[2]")
    broken.click_on("play")
    assert broken.run("timer === null")


def test_search_finds_events(broken: Page) -> None:
    broken.press("Home")
    broken.press("/")
    broken.type("is the leader of term 1")
    broken.press("Enter", "\r")
    assert "becomes the leader of term 1" in broken.text("why")
    assert broken.text("found") == "1 of 1"


def test_click_explains_an_event(broken: Page) -> None:
    """A click on the second row shows the explanation, the section of the paper, and the function."""
    broken.press("Home")
    x, y = broken.run(
        "(box => [box.x + 500, box.y + 1.5 * ROW])(document.getElementById('canvas').getBoundingClientRect())"
    )
    broken.click(x, y)
    assert broken.run("current === run.rows[1]")
    assert "starts as a follower" in broken.text("why")
    assert "Figure 2" in broken.text("source")
    assert "totora.raft.core.raft.Raft.__init__" in broken.text("source")


def test_notes_lead_through_a_run(page: Page, tmp_path: Path) -> None:
    """On a phone, too. The page is as wide as the window there."""
    file = tmp_path / "run.html"
    file.write_text(make_page(hostile_trace(), title="run", notes=[Note(3, "one"), Note(5, "two")]), "utf-8")
    page.size(390, 780)
    page.open(file.as_uri())
    assert page.text("why") == "one"
    page.click_on("note")
    assert page.text("why") == "two"
    page.press("N")
    assert page.text("why") == "one"
    assert page.run("document.documentElement.scrollWidth") == 390


@pytest.fixture(scope="module")
def election(tmp_path_factory):
    """The address of a run with notes and with messages that arrive or are lost."""
    file = tmp_path_factory.mktemp("election") / "run.html"
    file.write_text(page_of(RUNS["election"]), "utf-8")
    return file.as_uri()


@pytest.mark.parametrize("name", ["#lanes span:nth-child(3)", "#logs tr:last-child th b"])
def test_click_on_a_name_goes_to_the_next_event_of_that_node(page, election, name):
    page.size(1280, 800)
    page.open(election)
    page.press("Home")
    for event in page.run("[...new Set(run.rows)].filter(event => run.at[event] === 3).slice(0, 2)"):
        middle = "(box => [box.x + box.width / 2, box.y + box.height / 2])"
        page.click(*page.run(f"{middle}(document.querySelector({name!r}).getBoundingClientRect())"))
        assert page.run("current") == event


def test_search_counts_heartbeats_only_while_they_are_shown(page, election):
    page.size(1280, 800)
    page.open(election)
    page.press("/")
    page.type("AppendEntries")
    without = page.text("found")
    page.click_on("routine")
    assert int(page.text("found")) > int(without)
    page.click_on("routine")
    assert page.text("found") == without


ARROWS = """{
  // Take the lines from the drawing, so that the test does not repeat how the player computes them.
  const { ctx } = timeline, lines = [];
  for (const message of run.crossing(0, run.rows.length)) {
    const points = [];
    ctx.moveTo = ctx.lineTo = (x, y) => points.push([x, y]);
    timeline.drawMessage(message);
    const [[x1, y1], [x2, y2]] = points;
    lines.push([(x1 + x2) / 2, (y1 + y2) / 2, run.messages.sent[message], run.messages.received[message]]);
  }
  delete ctx.moveTo;
  delete ctx.lineTo;
  // Notes and the dots of events are drawn over the arrows.
  lines.filter(([x, y]) => {
    const row = Math.floor(y / ROW), event = run.rows[row];
    const toDot = Math.hypot(x - timeline.x(run.lane.get(run.at[event])), y - (run.rowOf[event] + 0.5) * ROW);
    return run.kinds[event] !== NOTE && toDot >= 8;
  });
}"""
"""The middle of each arrow, with the events that sent and received its message."""


def click_timeline(page, x, y):
    """Scroll to a point of the timeline, click on it, and return the chosen event."""
    page.run(f"timeline.view.scrollTop = {y} - 100")
    page.click(
        *page.run(
            f"(box => [box.x + {x}, box.y + {y} - timeline.top()])(at('canvas').getBoundingClientRect())"
        )
    )
    return page.run("current")


@pytest.mark.parametrize("width", [390, 1280])
def test_click_on_an_arrow_selects_its_message(page, election, width):
    page.size(width, 800)
    page.open(election)
    arrows = page.run(ARROWS)
    assert len(arrows) > 30
    for x, y, *_ in arrows:
        # Two arrows may cross in their middles.
        events = {
            event
            for *middle, sent, received in arrows
            if math.dist(middle, (x, y)) < 2
            for event in (sent, received)
        }
        assert click_timeline(page, x, y) in events
        assert page.run("isShown(current)")


def test_click_on_a_dot_selects_its_event_although_arrows_begin_there(page, election):
    page.size(1280, 800)
    page.open(election)
    dots = page.run(
        "run.rows.filter(event => run.sentBy.has(event))"
        ".map(event => [event, timeline.x(run.lane.get(run.at[event])), (run.rowOf[event] + 0.5) * ROW])"
    )
    assert len(dots) > 10
    for event, x, y in dots:
        assert click_timeline(page, x + 2, y + 2) == event


def test_click_on_an_arrow_beside_a_dot_selects_the_arrow(page, election):
    """An arrow between the outer lanes passes the dots of the middle lane."""
    page.size(1280, 800)
    page.open(election)
    points = page.run(
        """[...run.crossing(0, run.rows.length)].flatMap(message => {
          const [x1, y1, x2, y2] = timeline.endsOf(message);
          return Array.from({length: 100}, (_, step) => [x1 + (x2 - x1) * step / 100, y1 + (y2 - y1) * step / 100])
            .map(([x, y]) => [Math.round(x), Math.round(y), run.rows[Math.floor(Math.round(y) / ROW)]])
            .filter(([x, y, event]) => {
              const toDot = Math.hypot(x - timeline.x(run.lane.get(run.at[event])), y - (run.rowOf[event] + 0.5) * ROW);
              const ofDot = [...run.sentBy.get(event) ?? [], ...run.receivedBy.get(event) ?? []];
              const isClear = ofDot.every(other => distanceToLine(x, y, timeline.endsOf(other)) > 2);
              return run.kinds[event] < IMPORTANT && isClear && toDot > 6 && toDot < 8;
            });
        })"""
    )
    assert points
    for x, y, dot in points:
        assert click_timeline(page, x, y) != dot


def test_key_for_failures_finds_a_node_that_loses_power(page, election):
    page.open(election)
    page.press("f")
    assert "loses power" in page.text("why")


def test_search_finds_messages(page, election):
    page.size(1280, 800)
    page.open(election)
    page.press("/")
    page.type("AppendEntries")
    page.press("Enter", "\r")
    assert "AppendEntries" in page.text("messages")
    assert " of " in page.text("found")


def test_box_for_heartbeats_is_right_after_going_back(page, election, tmp_path):
    other = tmp_path / "other.html"
    other.write_text(make_page(hostile_trace(), title="other"), "utf-8")
    page.size(1280, 800)
    page.open(election)
    page.click_on("routine")
    # With this listener, the browser loads the page anew when it returns, instead of keeping it in memory.
    page.run("addEventListener('unload', () => {})")
    page.open(other.as_uri())
    page.wait("document.title === 'other'")
    page.run("history.back()")
    page.wait("document.title === 'An election' && document.readyState === 'complete'")
    page.run("new Promise(done => requestAnimationFrame(() => requestAnimationFrame(done)))")
    assert page.run("at('routine').checked === timeline.routine")


@pytest.mark.parametrize("control", ["note", "election", "forward", "back", "routine"])
def test_space_plays_after_a_click(page, election, control):
    page.size(1280, 800)
    page.open(election)
    page.click_on(control)
    page.press(" ", " ")
    assert "Pause" in page.text("play")


def test_space_presses_a_button_that_the_keyboard_has_reached(page, election):
    page.open(election)
    page.run("at('note').focus()")
    notes = {page.text("why")}
    for _ in range(2):
        page.press(" ", " ")
        notes.add(page.text("why"))
    assert len(notes) == 3
    assert "Play" in page.text("play")


def test_long_texts_continue_on_the_next_row(page: Page, tmp_path: Path) -> None:
    """A phone has room for a few words beside the lanes. A click on any row of an event selects the event."""
    file = tmp_path / "run.html"
    file.write_text(make_page(hostile_trace()[:3], title="run"), "utf-8")
    page.size(360, 780)
    page.open(file.as_uri())
    page.run(
        "run.texts[run.short[0]] = 'deletes all entries after 104, and appends entry 105 (tea)'; timeline.layout()"
    )
    assert page.run("timeline.linesOf(0).length") > 1
    assert (
        page.run("timeline.linesOf(0).join(' ')")
        == "deletes all entries after 104, and appends entry 105 (tea)"
    )
    page.press("End")
    assert page.run("current") == 1
    x, y = page.run(
        "(box => [box.x + 200, box.y + 1.5 * ROW])(document.getElementById('canvas').getBoundingClientRect())"
    )
    page.click(x, y)
    assert page.run("current") == 0


def test_trace_without_events_opens(page: Page, tmp_path: Path) -> None:
    file = tmp_path / "empty.html"
    file.write_text(make_page(hostile_trace()[:1], title="empty"), "utf-8")
    page.open(file.as_uri())
    for key in ("ArrowDown", "End", "e", " "):
        page.press(key)
    assert page.text("title") == "empty"
    assert page.text("why") == ""


def test_text_of_users_appears_as_text(page: Page, tmp_path: Path) -> None:
    file = tmp_path / "hostile.html"
    file.write_text(make_page(hostile_trace(), title=HOSTILE), "utf-8")
    page.size(390, 780)
    page.open(file.as_uri())
    page.press("End")
    assert page.text("title") == HOSTILE
    assert HOSTILE in page.text("lanes")
    assert page.run("document.querySelector('#logs td small').textContent") == HOSTILE
    assert page.run("document.title") == HOSTILE
    assert page.run("document.querySelectorAll('img').length") == 0


def test_resize_keeps_the_event_in_view(broken):
    broken.size(390, 780)
    offset = "run.rows.indexOf(current) * ROW - timeline.top()"
    broken.wait(f"timeline.width <= 390 && {offset} < timeline.height")
    assert broken.run(offset) >= 0


def test_joiner_is_no_follower_yet(page, tmp_path):
    records = [Header([1], joiners=[2]), *(Started(0, id, 0, None, 0, []) for id in (1, 2))]
    file = tmp_path / "joiner.html"
    file.write_text(make_page(map(dump_record, records), title="joiner"), "utf-8")
    page.open(file.as_uri())
    page.press("End")
    assert "1 follower" in page.text("logs")
    assert "2 not added" in page.text("logs")


def show_logs(page, folder, logs, cut=()):
    """Open a page with these logs, given as (first index, last index, term), and return its grid."""
    records = [Header(list(logs))]
    for id, spans in logs.items():
        log = [BatchRef(*span, 0, 0) for span in spans]
        records.append(Started(0, id, 9, None, 0, log, base=(spans[0][0] - 1, 1), cut=list(cut)))
    file = folder / "logs.html"
    file.write_text(make_page(map(dump_record, records), title="logs"), "utf-8")
    page.size(390, 780)
    page.open(file.as_uri())
    page.press("End")
    return page.run("[...at('logs').rows].map(row => [...row.cells].slice(1).map(cell => cell.textContent))")


def test_logs_are_a_grid_of_indexes_and_terms(page, tmp_path):
    grid = show_logs(page, tmp_path, {1: [(1, 2, 1), (3, 3, 4)], 2: [(1, 1, 1)], 3: [(2, 3, 5)]})
    assert grid == [["1", "2", "3"], ["1", "1", "4"], ["1", "", ""], ["S", "5", "5"]]


def test_grid_shows_the_end_of_each_long_log(page, tmp_path):
    indexes, *_ = show_logs(page, tmp_path, {1: [(1, 10**12, 1)], 2: [(1, 50, 1)]})
    assert {"50", str(10**12)} < set(indexes)
    assert sum(index.startswith("…") for index in indexes) == 2
    assert page.run("at('state').scrollWidth <= at('state').clientWidth")


@pytest.mark.parametrize(
    ("cut", "text"),
    [
        ([], ""),
        ([(1, 3), (3, 1), (2, 3), (3, 2)], "Partition: 1 2 | 3"),
        ([(1, 3), (3, 1), (2, 1)], "Cut: 1↔3, 2→1"),
        ([(1, 3), (3, 1), (2, 1), (2, 3), (3, 2)], "All cut but 1→2"),
    ],
)
def test_network_is_described(page, tmp_path, cut, text):
    show_logs(page, tmp_path, {id: [(1, 1, 1)] for id in (1, 2, 3)}, cut)
    assert page.text("network") == text
