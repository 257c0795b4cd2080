"""A small program, and a node of it that the commands of this process can reach."""

from __future__ import annotations

import json
from contextlib import contextmanager
from dataclasses import dataclass, field
from pathlib import Path

from support.ports import free_addresses
from support.waiting import HANG_S
from tests.classes.offline.samples import Cat
from tests.cli.in_process import invoke
from totora import Node, Settings, Table, Transactional, command, not_yet, query
from totora.objects import Counter, Dict, Queue, Set


@dataclass
class Account:
    cents: int
    tags: set[str] = field(default_factory=set)


class Ledger(Transactional):
    accounts: Table[str, Account]
    cats: Table[int, Cat]
    limit: int = 100

    @command
    def open(self, name: str, account: Account) -> Account:
        self.accounts[name] = account
        return account

    @command
    def add(self, name: str, *, cents: int = 1) -> int:
        self.accounts[name].cents += cents
        return self.accounts[name].cents

    @command
    def close(self, name: str) -> None:
        del self.accounts[name]

    @command
    def fail(self, why: str) -> None:
        raise ValueError(why)

    @query
    def balances(self) -> dict[str, int]:
        return {name: account.cents for name, account in self.accounts.items()}

    @query
    def opened(self, name: str) -> int:
        if name not in self.accounts:
            raise not_yet(self, "no such account", key=name)
        return self.accounts[name].cents


def objects():
    return [Ledger(), Dict(float, "prices"), Set(float, "sizes"), Counter("visits"), Queue(str, "mails")]


@dataclass
class Running:
    objects: list
    words: tuple[str, ...]

    def run(self, *words: str | Path, code: int = 0):
        result = invoke(words[0], *self.words, *map(str, words[1:]))
        assert isinstance(result.exception, SystemExit | None), result.exception
        assert result.exit_code == code, result.output
        return result

    def records(self) -> list[dict]:
        return [json.loads(line) for line in self.run("export").stdout.splitlines()]


@contextmanager
def running(make=objects, name=None, **settings):
    made, nodes = make(), free_addresses(1)
    with Node(
        1, nodes, objects=made, settings=Settings(request_timeout_s=HANG_S, **settings), data_dir=":memory:"
    ):
        host, port = nodes[1]
        name = name or f"{make.__module__}:{make.__name__}"
        yield Running(made, (f"--nodes=1={host}:{port}", f"--objects={name}", f"--timeout={HANG_S}"))


def saved(file: Path, records: list[dict]) -> Path:
    file.write_text("".join(f"{json.dumps(each)}\n" for each in records))
    return file
