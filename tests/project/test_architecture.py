"""ARCHITECTURE.md and the docstrings of the packages describe the source as it is."""

import ast
import re
from functools import cache
from pathlib import Path

import pytest

from support.source import SOURCE

OVERVIEW = Path(__file__).parents[2] / "ARCHITECTURE.md"
PACKAGES = sorted(SOURCE.rglob("__init__.py"))

LISTED = re.compile(r"^- `(\w+)`: (.+)", re.MULTILINE)
"""A module and its description, in the docstring of its package."""


@cache
def read(path):
    return path.read_text("utf-8")


def docstring(path):
    return read(path).split('"""')[1]


@cache
def modules_in(folder):
    """Return the file of each module and package, by its name."""
    files = {path.stem: path for path in folder.glob("*.py") if path.stem != "__init__"}
    return files | {path.parent.name: path for path in folder.glob("*/__init__.py")}


@cache
def source_of_classes():
    """Return the source of the files that define a class, by its name."""
    found = {}
    for text in map(read, SOURCE.rglob("*.py")):
        for name in re.findall(r"\nclass (\w+)", text):
            found[name] = found.get(name, "") + text
    return found


def defines(text, name):
    return re.search(rf"^ *((async def|def|class) {name}\b|{name}(:| =))", text, re.MULTILINE) is not None


def exists(reference, folder=SOURCE):
    """Whether the source has this path, `Class.member` or `package.module.name`. It may begin in `folder`."""
    if "/" in reference or reference.endswith(".py"):
        return (SOURCE / reference).exists() or (folder / reference).exists()
    first, *rest = reference.removeprefix("totora.").split(".")
    file = modules_in(SOURCE).get(first) or modules_in(folder).get(first)
    while file and file.stem == "__init__" and rest:
        file = modules_in(file.parent).get(rest.pop(0))
    text = read(file) if file else source_of_classes().get(first)
    return text is not None and all(defines(text, name) for name in rest)


def references(text):
    return re.findall(r"`([\w/]+(?:/|(?:\.\w+)+))`", text)


@pytest.mark.slow
@pytest.mark.required
@pytest.mark.parametrize(
    "reference", ["raft/core/", "ports.py", "raft.core", "raft.core.raft.Raft.step", "Raft.step"]
)
def test_wrong_reference_is_noticed(reference):
    assert references(f"See `{reference}`.") == [reference]
    assert exists(reference)
    assert not exists(f"x{reference}")
    assert not exists(f"{reference}x")


@pytest.mark.slow
@pytest.mark.required
def test_references_of_the_overview_exist():
    assert [name for name in references(read(OVERVIEW)) if not exists(name)] == []


@pytest.mark.slow
@pytest.mark.required
@pytest.mark.parametrize(("heading", "lines_max"), [("the log", 1_400), ("a repair", 800)])
def test_reading_path_exists_and_has_the_stated_length(heading, lines_max):
    section = read(OVERVIEW).split(f"## A reading path through {heading}")[1].split("\n## ")[0]
    lines = set()
    for file, names in re.findall(r"^\| \d+ \| `(.+?)` \|(.+?)\|", section, re.MULTILINE):
        module = ast.parse(read(SOURCE / file))
        parts = module.body[:1]  # The docstring.
        for name in re.findall(r"`(.+?)`", names):
            node = module
            for part in name.split("."):
                node = next((child for child in node.body if name_of(child) == part), None)
                assert node, f"{file} has no {name}"
            parts.append(node)
        lines.update((file, line) for each in parts for line in range(each.lineno, each.end_lineno + 1))
    (stated,) = re.findall(r"about ([\d,]+) lines", section)
    assert len(lines) == pytest.approx(int(stated.replace(",", "")), rel=0.1)
    assert len(lines) <= lines_max


def name_of(statement):
    """Return the name that a statement defines or annotates, or "" if there is none."""
    return getattr(statement, "name", None) or getattr(getattr(statement, "target", None), "id", "")


def test_map_has_each_main_folder():
    main = [path.parent for path in PACKAGES if path.parents[1] in (SOURCE, SOURCE / "raft")]
    names = [folder.relative_to(SOURCE).as_posix() for folder in main]
    assert [name for name in names if f"`{name}/" not in read(OVERVIEW)] == []


def test_references_of_packages_exist():
    named = [(path, name) for path in PACKAGES for name in references(LISTED.sub("", docstring(path)))]
    assert [(path, name) for path, name in named if not exists(name, path.parent)] == []


def test_each_package_lists_exactly_its_modules():
    listed = {path.parent / name for path in PACKAGES for name, _ in LISTED.findall(docstring(path))}
    present = {path.parent / name for path in PACKAGES for name in modules_in(path.parent)}
    assert listed == present, "each module needs a line in __init__.py: - `name`: what it does."


def test_description_names_only_what_its_module_contains():
    wrong = [
        (file, name)
        for path in PACKAGES
        for module, description in LISTED.findall(docstring(path))
        if (file := modules_in(path.parent).get(module))
        for name in re.findall(r"`(\w+)`", description)
        if name not in read(file)
    ]
    assert wrong == []


@pytest.mark.slow
@pytest.mark.required
def test_pages_that_the_source_names_exist():
    named = {page for path in SOURCE.rglob("*.py") for page in re.findall(r"\bdocs/[\w/-]+\.md", read(path))}
    assert named
    assert [page for page in named if not (OVERVIEW.parent / page).exists()] == []


def test_modules_that_the_manual_names_exist():
    """A shorter name, such as `raft.step`, may be relative to a package."""
    pages = OVERVIEW.parent.glob("docs/**/*.md")
    named = {name for page in pages for name in references(read(page))}
    modules = [name for name in named if re.match(r"(raft|state|facade|classes)\.[a-z_]+\.", name)]
    assert modules
    assert [name for name in modules if not exists(name)] == []


def test_modules_that_the_source_names_in_strings_exist():
    """A guard that looks for a moved module on the stack would never find it. Encoded names of classes never move."""
    texts = (re.sub(r"@encoded_as\([^)]*\)", "", read(path)) for path in SOURCE.rglob("*.py"))
    named = {name for text in texts for name in re.findall(r'"(totora(?:\.[a-z_]+){2,})[.:"]', text)}
    named.remove("totora.undo.words")  # A key in the context of click.
    assert "totora.state.apply" in named
    assert [name for name in named if not exists(name)] == []
