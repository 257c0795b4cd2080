"""The modules, functions and files that ARCHITECTURE.md names exist, so that a reader can follow its paths."""

import re
from functools import cache, reduce
from importlib import import_module
from pathlib import Path

ROOT = Path(__file__).parents[2]
SOURCE = ROOT / "src" / "totora"
TEXT = (ROOT / "ARCHITECTURE.md").read_text()

STEP = re.compile(r"\| `([a-z_.]+)` \| `([\w.]+)` \|")
"""A module and a function in adjacent columns of a table."""


@cache
def source_of_classes():
    """Return the source of the files that define a class, by its name."""
    found = {}
    for path in SOURCE.rglob("*.py"):
        text = path.read_text()
        for name in re.findall(r"^class (\w+)", text, re.MULTILINE):
            found[name] = found.get(name, "") + text
    return found


def test_each_step_of_a_path_exists():
    steps = STEP.findall(TEXT)
    assert len(steps) > 50
    missing = []
    for module, function in steps:
        try:
            reduce(getattr, function.split("."), import_module(f"totora.{module}"))
        except (ImportError, AttributeError):
            missing.append((module, function))
    assert missing == []


def test_each_member_of_a_class_exists():
    members = re.findall(r"`(_?[A-Z]\w+)\.(\w+)`", TEXT)
    assert len(members) > 50
    sources = source_of_classes()
    missing = [
        (name, member) for name, member in members if not re.search(rf"\b{member}\b", sources.get(name, ""))
    ]
    assert missing == []


def test_each_module_exists():
    packages = "|".join(path.name for path in SOURCE.iterdir() if path.is_dir())
    names = re.findall(rf"`((?:{packages})(?:\.[a-z_0-9]+)+)`", TEXT)
    assert len(names) > 50
    paths = {name: SOURCE.joinpath(*name.split(".")) for name in names}
    assert [
        name for name, path in paths.items() if not (path.is_dir() or path.with_suffix(".py").exists())
    ] == []


def test_each_file_exists():
    names = re.findall(r"`([\w./]+\.py)`", TEXT)
    assert len(names) > 20
    folders = (SOURCE, SOURCE / "machines", SOURCE / "core")
    assert [name for name in names if not any((folder / name).exists() for folder in folders)] == []
