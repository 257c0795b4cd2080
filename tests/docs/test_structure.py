"""Readers can find each page of the manual: through the sidebar, and from a message."""

import re
from pathlib import Path

import pytest

from tests.machinery.headings import FENCE, anchors
from tests.machinery.pages import ROOT

DOCS = ROOT / "docs"
README = (ROOT / "README.md").read_text()
RAFT_TERMS = "linearizable", "snapshot", "membership", "TLS", "rolling upgrade", "simulator"
"""Experts compare libraries by these features, but they tell a newcomer nothing."""
OVERVIEWS = "index", "parts/appendix", "guide/choose", "../README", "../CHANGELOG", "../ARCHITECTURE"
COMPLETE_LISTS = "reference/commands", "reference/monitoring", "reference/public-names"
"""These pages have every command, log event or public name, so they also have those of the appendix."""


def children(page):
    """The pages that the sidebar shows directly below this one."""
    trees = re.findall(r"^```\{toctree\}\n(.*?)^```$", page.read_text(), re.MULTILINE | re.DOTALL)
    names = re.findall(r"<(/?)(.+)>", "".join(trees))
    return [(DOCS if slash else page.parent) / f"{name}.md" for slash, name in names]


def with_descendants(page):
    yield page
    for child in children(page):
        yield from with_descendants(child)


def test_sidebar_has_its_parts_and_each_page_once():
    parts = [page.stem for page in children(DOCS / "index.md")]
    assert parts == ["start", "sqlite", "log", "operate", "reference", "about", "internals", "appendix"]
    assert sorted(with_descendants(DOCS / "index.md")) == sorted(DOCS.rglob("*.md"))


def test_readme_begins_with_two_commands_one_example_and_three_choices():
    first_screen = README.split("\n## ")[0]
    purpose = first_screen.split("\n\n")[1]
    assert "survives the loss of a host" in purpose
    assert [term for term in RAFT_TERMS if term in first_screen] == []

    prose = FENCE.sub("", first_screen)
    assert re.findall(r"^    (\w+ \w+)", prose, re.MULTILINE) == ["pip install", "totora demo"]
    assert re.findall(r"^```(\w+)", first_screen, re.MULTILINE) == ["python"]
    assert first_screen.partition("```python")[0].count("\n") < 20, "the example must be seen at once"

    choices = re.findall(r"^\* \*\*(.+?)\*\*", first_screen.rpartition("```")[2], re.MULTILINE)
    assert choices == ["An existing application", "A new service", "A log or a state machine"]
    assert re.findall(r"^## (.+)", README, re.MULTILINE)[:3] == choices
    assert first_screen.count("\n") < 50


def test_readme_keeps_the_features_limits_and_figures_further_down():
    rest = " ".join(README.partition("\n## ")[2].split())
    wanted = *RAFT_TERMS, "## Limits", "<!-- bench: headline -->", "(docs/guide/raft-by-watching.md)"
    assert [each for each in wanted if each not in rest] == []


def pages_outside_of_the_appendix():
    """The pages that must be complete without the appendix."""
    exempt = {(DOCS / f"{name}.md").resolve() for name in (*OVERVIEWS, *COMPLETE_LISTS)}
    assert all(page.exists() for page in exempt)
    pages = [*ROOT.glob("*.md"), *DOCS.rglob("*.md")]
    return [page for page in pages if page.resolve() not in exempt and DOCS / "appendix" not in page.parents]


def test_sidebar_has_the_folder_of_the_appendix_in_one_part():
    listed = set(with_descendants(DOCS / "parts/appendix.md")) - {DOCS / "parts/appendix.md"}
    assert listed == set((DOCS / "appendix").rglob("*.md"))


def test_only_overviews_and_complete_lists_link_to_the_appendix():
    links = [
        f"{page.relative_to(ROOT)}: {link}"
        for page in pages_outside_of_the_appendix()
        for link in re.findall(r"[\w./]*\bappendix(?:/[\w/.-]+|\.md)", page.read_text())
    ]
    assert links == []


def test_examples_outside_of_the_appendix_use_none_of_its_interfaces():
    interfaces = re.compile(r"\b(?:Transactional|Replicated|totora\.objects|totora\.etcd)\b")
    uses = [
        f"{page.relative_to(ROOT)}: {name}"
        for page in pages_outside_of_the_appendix()
        for block in FENCE.finditer(page.read_text())
        for name in interfaces.findall(block[0])
    ]
    assert uses == []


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
