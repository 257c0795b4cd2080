"""The players and the tables within the theme of the site, in a real browser.

The site is built with its real settings but only a few pages, because the whole manual takes minutes.
"""

import re
import shutil
import subprocess
import sys
from functools import partial
from http.server import SimpleHTTPRequestHandler, ThreadingHTTPServer
from threading import Thread

import pytest

from docs.runs import RUNS
from docs.tables import TABLES
from support.browser import browser
from tests.machinery.pages import ROOT

pytestmark = pytest.mark.slow

PHONE, DESKTOP = (390, 780), (1280, 800)
SIZES = pytest.mark.parametrize("size", [PHONE, DESKTOP], ids=["phone", "desktop"])
SPACE = '<div style="height: 2000px"></div>'
"""Makes a page long enough to scroll."""

SEARCHED = {
    "appendix": "# Django\n",
    "design": "# Django\n",
    "guide": "# Websites\n\nThey may use Django.\n",
    "reference": "# Settings\n\nSome concern Django.\n",
}
"""A page for each of these folders. Sphinx itself would prefer those with the word in their title."""


@pytest.fixture(scope="module")
def address(tmp_path_factory):
    """Serve a page for each run and each table. A browser would not let a page from a file look into its frames."""
    source, site = tmp_path_factory.mktemp("source"), tmp_path_factory.mktemp("site")
    for folder, text in SEARCHED.items():
        (source / folder).mkdir()
        (source / folder / "searched.md").write_text(text)
    (source / "appendix/guide").mkdir()
    (source / "appendix/guide/jobs.md").write_text("# Queues and background jobs\n\nThey may use Django.\n")
    (source / "guide/writers.md").write_text("# Writers\n\nThey wait in a queue.\n")
    shutil.copy(ROOT / "docs/demo.svg", source)
    (source / "guide/demo.md").write_text("# Demo\n\n![The demo](../demo.svg)\n")
    # The links of this page lead to pages that are not built, and its text would add a result to the search.
    alternatives = (ROOT / "docs/guide/alternatives.md").read_text("utf-8")
    alternatives = re.sub(r"\]\([^)]*\)", "](searched.md)", alternatives).replace("Django", "Flask")
    (source / "guide/alternatives.md").write_text(alternatives, "utf-8")
    urls = "| before | with totora |\n|---|---|\n| `sqlite+aiosqlite:///app.db` | `sqlite+totora://?timeout=20` |"
    (source / "guide/urls.md").write_text(f"# URLs\n\n{urls}\n")
    for directive, names in ("run", RUNS), ("source-table", TABLES):
        for name in names:
            text = f"# {name}\n\n{SPACE}\n\n```{{{directive}}} {name}\n```\n\n{SPACE}\n"
            (source / "guide" / f"{name}.md").write_text(text)
    (source / "index.md").write_text("# Site\n\n```{toctree}\n:glob:\n\n*/**\n```\n")
    subprocess.run([sys.executable, "-m", "sphinx", "-qW", "-c", ROOT / "docs", source, site], check=True)
    with ThreadingHTTPServer(("127.0.0.1", 0), partial(SimpleHTTPRequestHandler, directory=site)) as server:
        Thread(target=server.serve_forever).start()
        yield f"http://127.0.0.1:{server.server_port}"
        server.shutdown()


class Site:
    """A tab of the browser that shows the site."""

    def __init__(self, page, address):
        self.page, self._address = page, address

    def open(self, name, size):
        self.page.size(*size)
        url = f"{self._address}/guide/{name}.html"
        self.page.call("Page.navigate", url=url)
        self.page.wait(f"location.href === {url!r} && document.readyState === 'complete'")

    def open_run(self, name, size):
        self.open(name, size)
        self.page.run("document.querySelector('iframe').scrollIntoView({behavior: 'instant'})")
        self.page.wait("frames[0].document.documentElement?.dataset.ready === 'yes'")

    def search(self, query):
        """Return the paths of the pages that the search finds, in their order."""
        self.page.call("Page.navigate", url=f"{self._address}/search.html?q={query}")
        self.page.wait("document.querySelector('.search-summary')?.textContent.includes('finished')")
        return self.page.run(
            "[...document.querySelectorAll('ul.search > li > a')].map(link => link.pathname)"
        )

    def player(self, script):
        """Return the value of an expression in the player."""
        return self.page.run(f"frames[0].eval({script!r})")

    def at_each_note(self, script):
        """Press 'Next note' until the last note, and return the value of an expression at each note."""
        return self.player(
            f"run.kinds.filter(kind => kind === NOTE).map(() => [{script}, at('note').click()][0])"
        )


@pytest.fixture(scope="module")
def chromium():
    with browser() as running:
        yield running


@pytest.fixture
def site(chromium, address):
    page = chromium.page()
    page.call("Page.setBypassCSP", enabled=True)  # The player's policy forbids the `eval` of `Site.player`.
    yield Site(page, address)
    page.call("Page.close")


ROWS = "[at('why').textContent, [...at('logs').rows].slice(1).map(row => row.textContent)]"


def test_replaced_leader_still_leads_when_it_is_asked(site):
    site.open_run("stale-leader", DESKTOP)
    _, (replaced, before), (asked, after), (_, healed) = site.at_each_note(ROWS)
    assert "still believes that it leads" in replaced
    assert "did not answer 'tea'" in asked
    for old, new, _ in before, after:
        assert (old[:8], "milk" in old) == ("1 leader", False)
        assert (new[:8], "milk" in new) == ("2 leader", True)
    assert (healed[0][:10], "milk" in healed[0]) == ("1 follower", True)


def test_figure_8_names_the_nodes_that_keep_the_old_entry(site):
    site.open_run("figure-8", DESKTOP)
    note, rows = site.at_each_note(ROWS)[5]
    assert ["tea" in row for row in rows] == [True, True, False, False, False]
    assert "Nodes 1 and 2 still have 'tea'" in note


def test_caption_marks_the_entries_that_it_leaves_out(site):
    site.open_run("snapshot", DESKTOP)
    site.player("choose(run.short.findIndex(text => run.texts[text].includes('entries 6 to 9')))")
    assert "entries 6 to 9 (e, f, g, …)" in site.player("at('why').textContent")


def test_legend_offers_search_only_where_it_is_shown(site, address):
    legend = "at('legend').open = true, [at('search').checkVisibility(), at('legend').innerText.includes('search')]"
    site.open_run("election", DESKTOP)
    assert site.player(legend) == [False, False]
    site.page.call("Page.navigate", url=f"{address}/runs/election.html")
    site.page.wait("document.documentElement?.dataset.ready === 'yes'")
    assert site.page.run(legend) == [True, True]


def test_player_follows_the_theme_of_the_site(site):
    site.open_run("election", DESKTOP)
    # An emulated preference would apply to the frame too, whatever the site says.
    site.page.call("Emulation.setEmulatedMedia", features=[])
    for theme, background in ("dark", "rgb(22, 24, 27)"), ("light", "rgb(255, 255, 255)"):
        site.page.run(f"document.body.dataset.theme = {theme!r}")
        site.page.wait(
            f"frames[0].getComputedStyle(frames[0].document.body).backgroundColor === {background!r}"
        )
        assert site.player("document.documentElement.dataset.theme") == theme


@pytest.mark.parametrize(
    ("theme", "background"), [("dark", "rgb(22, 24, 27)"), ("light", "rgb(255, 255, 255)")]
)
def test_page_of_its_own_keeps_the_theme_of_the_site(site, theme, background):
    site.open_run("election", DESKTOP)
    site.page.size(*DESKTOP, dark=theme != "dark")
    site.page.run(f"document.body.dataset.theme = {theme!r}")
    (link,) = site.page.run(
        "[...document.querySelectorAll('a[href*=runs]')].filter(link => link.checkVisibility()).map(link => link.href)"
    )
    site.page.call("Page.navigate", url=link)
    site.page.wait("document.documentElement?.dataset.ready === 'yes'")
    assert site.page.run("getComputedStyle(document.body).backgroundColor") == background


CAPTIONS = "[...new Set(run.rows)].map(event => run.texts[run.short[event]])"


def test_lost_disk_shows_the_rejection(site):
    site.open_run("lost-disk", DESKTOP)
    *_, started, first, second, asks, note = site.player(CAPTIONS)
    assert started == "3 starts without its old data"
    assert {first, second} == {f"{id} rejects 3, which has lost its data" for id in (1, 2)}
    assert asks.startswith("3 has heard no leader")
    assert "The others reject the node" in note
    site.player("choose(run.next(run.rows.at(-1), -1, isShown))")
    assert "sent to 1 (connection rejected), 2 (connection rejected)" in site.player(
        "at('messages').textContent"
    )


@pytest.mark.parametrize(
    ("name", "row"),
    [
        ("stale-leader", "2 is asked by 1, and answers its read as of entry 4"),
        ("member-change", "1 commits entries up to 2, and appends entry 3 (members 1 2 3)"),
    ],
)
def test_step_that_a_note_names_has_a_row(site, name, row):
    site.open_run(name, DESKTOP)
    assert row in site.player(CAPTIONS)


def test_phone_leaves_room_for_events_beside_a_note(site):
    site.open_run("figure-8", PHONE)
    assert site.player("timeline.height") >= 220
    assert set(site.at_each_note("timeline.linesOf(current).length")) == {1}


def test_phone_shows_the_message_of_each_event(site):
    site.open_run("figure-8", PHONE)
    hidden = site.player(
        "[...new Set(run.rows)].filter(event => choose(event)"
        "  && at('messages').firstChild?.getBoundingClientRect().bottom > innerHeight)"
    )
    assert hidden == []


def test_search_finds_the_guide_before_the_appendix_and_the_internals(site):
    found = site.search("Django")
    assert found.index("/reference/searched.html") < found.index("/appendix/guide/jobs.html")
    folders = [path.split("/")[1] for path in found if path.endswith("/searched.html")]
    assert folders[:2] == ["guide", "reference"]
    assert set(folders[2:]) == {"appendix", "design"}


def test_search_finds_the_appendix_first_for_its_own_subject(site):
    found = site.search("queue")
    assert found.index("/appendix/guide/jobs.html") < found.index("/guide/writers.html")


def test_excerpt_of_the_search_omits_the_link_of_a_run(site):
    site.open("election", DESKTOP)
    label = "getComputedStyle(document.querySelector('.only-light a'), '::after').content"
    assert site.page.run(label) == '"Open in a page of its own"'
    assert site.search("election")[0] == "/guide/election.html"
    site.page.wait("document.querySelector('ul.search > li:first-child .context')")
    assert "Open in" not in site.page.run("document.querySelector('ul.search').textContent")


@pytest.mark.parametrize("name", ["alternatives", "urls"])
def test_phone_shows_all_columns_of_a_table(site, name):
    site.open(name, (360, 780))
    hidden = "(table => table.scrollWidth - table.clientWidth)(document.querySelector('.table-wrapper'))"
    assert site.page.run(hidden) == 0


def test_picture_of_the_demo_is_legible_on_a_phone(site):
    """The picture is 958 units wide, and its text 20 units high."""
    site.open("demo", PHONE)
    assert site.page.run("document.querySelector('article img').width") * 20 / 958 >= 12
    assert site.page.run("document.documentElement.scrollWidth") <= PHONE[0]


@SIZES
def test_lists_of_members_are_shown_completely(site, size):
    site.open_run("member-change", size)
    labels = site.at_each_note(
        "[...at('logs').rows[1].querySelectorAll('td small')]"
        ".filter(label => label.scrollWidth <= label.clientWidth && label.scrollHeight <= label.clientHeight)"
        r".map(label => label.textContent.replace(/\s/g, ' '))"
    )
    assert labels[-1] == ["members 1 2 3 4", "members 1 2 3 and 1 2 3 4", "members 1 2 3"]


@pytest.mark.parametrize("name", RUNS)
def test_phone_shows_all_nodes_at_each_note(site, name):
    site.open_run(name, PHONE)
    assert max(site.at_each_note("at('state').getBoundingClientRect().bottom - innerHeight")) <= 0


@SIZES
def test_nothing_covers_the_buttons(site, size):
    """The theme shows 'Back to top' when the reader scrolls up."""
    site.open_run("election", size)
    for top in range(0, 120, 10):
        site.page.run(
            f"scrollBy({{top: frames[0].frameElement.getBoundingClientRect().top - {60 + top}, behavior: 'instant'}})"
        )
        site.page.run("document.documentElement.classList.add('show-back-to-top')")
        covering = site.player(
            "[...document.querySelectorAll('button')].filter(button => button.checkVisibility()).map(button => {"
            "  const box = button.getBoundingClientRect(), frame = frameElement.getBoundingClientRect();"
            "  const x = frame.x + box.x + box.width / 2, y = frame.y + box.y + box.height / 2;"
            "  return parent.document.elementFromPoint(x, y).tagName;"
            "})"
        )
        assert set(covering) == {"IFRAME"}


@SIZES
@pytest.mark.parametrize("name", TABLES)
def test_table_shows_its_last_column(site, name, size):
    site.open(name, size)
    assert (
        site.page.run(
            "(table => table.scrollWidth - table.clientWidth)(document.querySelector('.table-wrapper'))"
        )
        == 0
    )
    assert site.page.run("document.querySelector('tbody tr:last-child td:last-child').clientWidth") >= 250
