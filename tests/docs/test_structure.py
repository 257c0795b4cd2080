"""Readers can find each page of the manual: through the sidebar, and from a message."""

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
    assert len(children(DOCS / "index.md")) <= 10
    assert sorted(with_descendants(DOCS / "index.md")) == sorted(DOCS.rglob("*.md"))


def test_readme_begins_with_the_features_by_which_readers_compare_libraries():
    first_screen = " ".join((ROOT / "README.md").read_text().split("\n## ")[0].split())
    terms = "linearizable", "snapshot", "membership", "TLS", "rolling upgrade", "simulator"
    assert [term for term in terms if term not in first_screen] == []


def test_no_section_is_only_a_link():
    """When a section moves, its heading must go with it."""
    empty = []
    for page in *DOCS.rglob("*.md"), ROOT / "README.md", ROOT / "ARCHITECTURE.md":
        text = FENCE.sub("CODE", page.read_text())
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
