"""The commands show, export and import each value that a node can hold unchanged, or refuse it by its name."""

import json
from datetime import UTC, datetime, time, timedelta
from decimal import Decimal
from typing import Any

import pytest

from tests.classes.offline.shop import running
from tests.cli.in_process import invoke
from totora import RaftError, Replicated, Table, Transactional, command, query
from totora.objects import Counter, Dict, Queue, Set

pytestmark = pytest.mark.slow

ODD = {
    "large": (int, 2**64),
    "small": (int, -(2**63) - 1),
    "without_digits": (int, 10**5_000),
    "no_float": (float, 10**400),
    "surrogate": (str, "a\ud83d"),
    "largest": (int, 2**64 - 1),
    "controls": (str, "\0\x1b\u2028\uffff"),
    "nan": (float, float("nan")),
    "infinite": (float, -float("inf")),
    "negative_zero": (float, -0.0),
    "decimal_nan": (Decimal, Decimal("NaN")),
    "no_text": (bytes, b"\xed\xa0\x80"),
    "first_time": (datetime, datetime.min.replace(tzinfo=UTC)),
    "last_time": (datetime, datetime.max.replace(tzinfo=UTC)),
    "leap": (time, time.max),
    "longest": (timedelta, timedelta.max),
}


def program(hint, value):
    """Commands that make the value themselves, as `json.loads` or a product does. No argument could carry some."""

    class Plain(Replicated):
        one: hint | None
        untyped: dict[Any, Any]
        keys: dict[hint, hint]
        members: set[tuple[hint, int]]

        @command
        def fill(self) -> None:
            self.one, self.untyped, self.keys = value, {value: [value]}, {value: value}
            self.members = {(value, 1), (value, 2)}

        @command
        def result(self) -> hint:
            return value

        @query
        def read(self) -> dict[hint, hint]:
            return self.keys

    class Rows(Transactional):
        one: hint | None
        rows: Table[str, dict[hint, hint]]
        untyped: Table[str, Any]
        keys: Table[hint if hint in (int, str) else str, int]

        @command
        def fill(self, place: str) -> None:
            if place == "one":
                self.one = value
            else:
                key, row = {"rows": ("a", {value: value}), "untyped": ("a", value), "keys": (value, 1)}[place]
                getattr(self, place)[key] = row

    return [Plain(), Rows(), Counter("count"), Dict(hint, "dict"), Set(hint, "set"), Queue(hint, "queue")]


def fill(objects, value):
    """Put the value wherever it is accepted."""
    plain, rows, counter, dictionary, members, queue = objects
    plain.fill.wait()
    calls = [(rows.fill, place) for place in ("one", "rows", "untyped", "keys")]
    calls += [(dictionary.put, "a", value), (members.add, value), (queue.put, value)]
    if type(value) is str:
        calls.append((dictionary.put, value, "a"))
    if type(value) is int and abs(value) < 2**65:
        calls += [(counter.add, value // 2), (counter.add, value - value // 2)]
    for method, *arguments in calls:
        try:
            method.wait(*arguments)
        except RaftError, TypeError, ValueError, OverflowError:
            continue


def outcome(node, *words, name):
    """The output of a command. None: it has failed with one line that has this name."""
    result = invoke(words[0], *node.words, *map(str, words[1:]))
    assert isinstance(result.exception, SystemExit | None), (words, result.exception)
    if not result.exit_code:
        return result.stdout
    assert name in result.stderr.splitlines()[-1], (words, result.stderr)
    return None


def without_stamps(text):
    return [json.loads(line) | {"exported": None} for line in text.splitlines()]


@pytest.mark.parametrize("odd", list(ODD)[: len(ODD)])
def test_value_is_kept_or_refused_by_name(odd, tmp_path, monkeypatch):
    hint, value = ODD[odd]
    monkeypatch.setitem(globals(), "objects", lambda: program(hint, value))
    make, name, file = globals()["objects"], f"{__name__}:objects", tmp_path / "records.jsonl"
    with running(make, name) as node:
        fill(node.objects, value)
        assert "Plain.one = " in node.run("state").stdout
        assert json.loads(node.run("state", "--json").stdout)["decoded"]["Plain"]["one"] is not None
        outcome(node, "state", "--key=\ud83d", name="nothing has the key")
        outcome(node, "log", name="totora log")
        for method in "Plain.result", "Plain.read", "count.get", "count.add":
            outcome(node, "call", method, *(["0"] if method == "count.add" else []), name=method)
        is_whole = outcome(node, "export", name="count") is not None
        assert is_whole == (odd not in ("large", "small"))
        only = [] if is_whole else ["--only=Rows", "--only=dict", "--only=set"]
        node.run("export", file, *only)
        assert node.run("import", file).stdout.startswith("added 0, changed 0;")
        outcome(node, "import", saved_counter(tmp_path), "--force", name="count")
    with running(make, name) as node:
        node.run("import", file)
        assert without_stamps(node.run("export", *only).stdout) == without_stamps(file.read_text())


def saved_counter(folder):
    (folder / "counter.jsonl").write_text('{"object":"count","value":1}\n')
    return folder / "counter.jsonl"
