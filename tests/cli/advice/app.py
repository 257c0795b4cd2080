"""The program of the nodes. The variable KIND chooses its machine, and the file in CAUSES makes one node differ."""

import json
import os
import sqlite3
from enum import StrEnum
from pathlib import Path
from typing import Any

from tests.sqlite.words import Words
from tests.state.stored.ledgers import Ledger
from totora import Replicated, Service, Settings, SqliteMachine, command, query
from totora.state.replica.repairing import replaced


def cause(name, default=None):
    path = Path(os.environ.get("CAUSES", "none"))
    return json.loads(path.read_text()).get(name, default) if path.is_file() else default


def drifted(word):
    return word + cause("drift", "")


class Applied(SqliteMachine):
    tables = "CREATE TABLE words (word, loud AS (upper(word)) STORED)"

    def apply(self, word: str) -> str:
        self.db.execute("INSERT INTO words VALUES (?)", (drifted(word),))
        return drifted(word)

    def query(self, _: None) -> list[str]:
        return [word for (word,) in self.db.execute("SELECT word FROM words")]


class WithoutSnapshots(Ledger):
    def apply(self, word: str, index: int) -> str:
        super().apply(drifted(word), index)
        return drifted(word)


class InMemory:
    def __init__(self):
        self.words = []

    def apply(self, word: str) -> str:
        self.words.append(drifted(word))
        return drifted(word)

    def query(self, _: None) -> list[str]:
        return self.words

    def snapshot(self):
        return [word.encode() for word in self.words]

    def restore(self, parts):
        self.words = [part.decode() for part in parts]


class Text(StrEnum):
    PLAIN = "plain"


class Inexact(Replicated):
    """A snapshot loses the class of `kind`, so its state allows no checkpoints."""

    words: list[str]
    kind: Any = ""

    @command
    def add(self, word: str) -> None:
        self.words.append(drifted(word))
        self.kind = Text.PLAIN

    @query
    def all(self) -> list[str]:
        return self.words


KINDS = {each.__name__: each for each in (Words, Applied, WithoutSnapshots, InMemory, Inexact)}


def use_other_sqlite():
    """`minor()` has another result in each version, and `recent()` is missing with the cause `lacks`."""
    minor, has_recent = cause("minor", 50), not cause("lacks")

    class WithFunctions(sqlite3.Connection):
        def __init__(self, *arguments, **options):
            super().__init__(*arguments, **options)
            self.create_function("minor", 0, lambda: minor, deterministic=True)
            if has_recent:
                self.create_function("recent", 0, lambda: "new", deterministic=True)

    sqlite3.Connection, sqlite3.sqlite_version = WithFunctions, f"3.{minor}.0"


if "KIND" in os.environ:
    use_other_sqlite()
    replaced.FILES_MAX = replaced.FILES_MIN
    state, settings = KINDS[os.environ["KIND"]](), Settings(segment_bytes=1 << 16)
    service = (
        Service(state, settings=settings)
        if isinstance(state, Inexact)
        else Service(machine=state, settings=settings)
    )
