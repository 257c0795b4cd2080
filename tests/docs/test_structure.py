"""Readers can find each page of the manual: through the sidebar, through an old link, and from a message."""

import re
from pathlib import Path

from tests.machinery.headings import anchors
from tests.machinery.pages import ROOT

DOCS = ROOT / "docs"


def children(page):
    """The pages that the sidebar shows directly below this one."""
    trees = re.findall(r"^```\{toctree\}\n(.*?)^```$", page.read_text(), re.MULTILINE | re.DOTALL)
    names = re.findall(r"<(/?)(.+)>", "".join(trees))
    return [(DOCS if slash else page.parent) / f"{name}.md" for slash, name in names]


def with_descendants(page):
    yield page
    for child in children(page):
        yield from with_descendants(child)


def test_sidebar_has_few_parts_and_each_page_once():
    assert len(children(DOCS / "index.md")) <= 9
    assert sorted(with_descendants(DOCS / "index.md")) == sorted(DOCS.rglob("*.md"))


def test_readme_is_a_short_front_page():
    assert len((ROOT / "README.md").read_text().split()) <= 900


def test_published_addresses_still_exist():
    """Each line of the file has a page of release 0.11.0, and for the guide and the reference also its anchors."""
    missing = []
    for line in Path(__file__).with_name("addresses.txt").read_text().splitlines():
        page, *published = line.split()
        missing += [f"{page}#{name}" for name in set(published) - anchors(ROOT / page)]
    assert missing == []


def test_links_in_messages_and_scripts_resolve():
    files = [*ROOT.glob("src/**/*.py"), *ROOT.glob("deploy/*.sh"), *ROOT.glob("deploy/*.yaml")]
    links = set(re.findall(r"(docs/[\w/-]+\.md)(?:#([\w-]+))?", "\n".join(map(Path.read_text, files))))
    assert links
    assert [(page, name) for page, name in links if name not in {"", *anchors(ROOT / page)}] == []
