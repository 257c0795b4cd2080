"""Readers can find each page of the manual: through the sidebar, through an old link, and from a message."""

import re
from pathlib import Path

import pytest

from tests.machinery.headings import FENCE, anchors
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
    former = DOCS / "reference/testing.md"  # It only leads from its old addresses to the guide.
    assert sorted([*with_descendants(DOCS / "index.md"), former]) == sorted(DOCS.rglob("*.md"))


def test_readme_is_a_short_front_page():
    assert len((ROOT / "README.md").read_text().split()) <= 900


def test_published_addresses_still_exist():
    """Each line of the file has a page of 0.11.0 to 0.14.0. The first pages, guide and reference also list anchors.

    A design page lists the anchors that released sources name. All pages that released messages and scripts name are listed.
    """
    missing = []
    for line in Path(__file__).with_name("addresses.txt").read_text().splitlines():
        page, *published = line.split()
        missing += [f"{page}#{name}" for name in set(published) - anchors(ROOT / page)]
    assert missing == []


@pytest.mark.parametrize(
    "page",
    [
        ROOT / "CHANGELOG.md",
        *(DOCS / f"reference/{name}.md" for name in ("commands", "nodes", "state-machines")),
    ],
    ids=lambda page: page.name,
)
def test_addresses_of_moved_sections_lead_to_them(page):
    """Their anchors stand together, above a paragraph that links to the page which has those sections now."""
    ((spans, paragraph),) = re.findall(r"((?:<span .*\n){2,})\n((?:.+\n)+)", page.read_text())
    (target,) = set(re.findall(r"\]\(([^#)]+)", paragraph))
    moved = set(re.findall(r'id="([\w-]+)"', spans))
    assert moved <= anchors(page.parent / target)


@pytest.mark.slow
@pytest.mark.required
def test_no_heading_is_left_only_for_its_address():
    """Such a section is empty, or has only a few words and a link. An anchor keeps the address without a heading."""
    empty = []
    for page in *DOCS.rglob("*.md"), ROOT / "README.md", ROOT / "ARCHITECTURE.md":
        text = re.sub(r"<span .*?</span>", "", FENCE.sub("CODE", page.read_text()))
        for level, heading, body, next_level in re.findall(r"\n(##+) (.+)((?s:.*?))(?=\n(#+) |\Z)", text):
            own_words = re.sub(r"\[.*?\]\(.*?\)", "", body, flags=re.DOTALL).split()
            has_subsections = len(next_level) > len(level)
            if len(own_words) < 8 and "CODE" not in body and not has_subsections:
                empty.append(f"{page.name}: {heading}")
    assert empty == []


def test_parts_that_contributing_names_exist():
    (named,) = re.findall(r'The parts ("[^.]+)', " ".join((ROOT / "CONTRIBUTING.md").read_text().split()))
    parts = re.findall(r"(.+) <parts/", (DOCS / "index.md").read_text())
    assert set(re.findall(r'"(.+?)"', named)) <= set(parts)


@pytest.mark.slow
@pytest.mark.required
def test_links_in_messages_and_scripts_resolve():
    files = [*ROOT.glob("src/**/*.py"), *ROOT.glob("deploy/*.sh"), *ROOT.glob("deploy/*.yaml")]
    links = set(re.findall(r"(docs/[\w/-]+\.md)(?:#([\w-]+))?", "\n".join(map(Path.read_text, files))))
    assert links
    assert [(page, name) for page, name in links if name not in {"", *anchors(ROOT / page)}] == []
