"""Identifiers and file names use the standard terms of the field."""

from __future__ import annotations

import ast
import re
from collections.abc import Iterator
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[2]

REPLACEMENTS = {
    "anew": "again, reset",
    "carrier": "transfer",
    "ether": "network",
    "faithful": "lossless",
    "farewell": "removal notice",
    "go_on": "continue, resume",
    "leave_word": "call soon",
    "neighbour": "peer",
    "outlet": "handler",
    "patience": "timeout",
    "roll_call": "quorum check",
    "spell": "format",
    "spelled": "formatted",
    "spoil": "corrupt",
    "spoilt": "corrupt",
    "told": "message, record",
    "under_way": "in flight",
    "weather": "network conditions",
    "wellbeing": "health",
}
RELEASED = {
    "ether": ("src/totora/sim/world.py",),
    "farewell": ("src/totora/sim/", "tests/sim/"),
    "patience_s": ("src/totora/sim/", "tests/sim/"),
    "told": ("src/totora/sim/shrink.py", "src/totora/sim/determinism/guard.py", "tests/sim/test_shrink.py"),
}
"""Public names that must stay, with the paths that may use them."""

WORD = re.compile(f"(?<![a-z])({'|'.join(REPLACEMENTS)})s?(?![a-z])")


def refused_word(name: str) -> str | None:
    match = WORD.search(re.sub(r"(?<=[a-z])(?=[A-Z])", "_", name).lower())
    return match[1] if match else None


def identifiers(source: str) -> Iterator[str]:
    for node in ast.walk(ast.parse(source)):
        yield from filter(None, map(vars(node).get, ("id", "attr", "arg", "name", "asname")))


def test_identifiers_use_standard_terms() -> None:
    paths = [path for top in ("src", "bench", "support", "tests") for path in (ROOT / top).rglob("*.py")]
    sources = {path.relative_to(ROOT).as_posix(): path.read_text("utf-8") for path in paths}
    words = {path: {path, *re.findall(r"\w+", source)} for path, source in sources.items()}
    refused = {name: word for name in set().union(*words.values()) if (word := refused_word(name))}
    found = [
        f"{path}: {name} (use: {REPLACEMENTS[refused[name]]})"
        for path, source in sources.items()
        if refused.keys() & words[path]  # Parsing all files would take several seconds.
        for name in refused.keys() & {path, *identifiers(source)}
        if not path.startswith(RELEASED.get(name, ()))
    ]
    assert not found, "\n".join(found)


@pytest.mark.parametrize(
    ("name", "word"),
    [("PATIENCE_NS", "patience"), ("_RollCall", "roll_call"), ("a/outlets.py", "outlet"), ("together", None)],
)
def test_only_whole_words_are_refused(name: str, word: str | None) -> None:
    assert refused_word(name) == word
