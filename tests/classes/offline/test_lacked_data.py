"""The log, an export and an undo after going back from a release that has added something."""

from contextlib import contextmanager
from dataclasses import make_dataclass

import pytest

from support.ports import free_addresses
from support.waiting import HANG_S
from tests.classes.offline.shop import Running
from totora import Node, Settings, Table, Transactional, command, query

pytestmark = pytest.mark.slow


def shop_with(*fields):
    card = make_dataclass("Card", [("n", int), *fields])

    class Shop(Transactional):
        rows: Table[int, card]
        total: int

        @command
        def save(self, id: int, values: tuple[int, str]) -> None:
            self.rows[id] = card(*values[: 1 + len(fields)])

        @query
        def cards(self) -> dict[int, card]:
            return dict(self.rows)

    return Shop


class Later(shop_with(("note", str, ""))):
    limit: int

    @command
    def purge(self, id: int) -> None:
        del self.rows[id]


def decks_with(*fields):
    card = make_dataclass("Card", [("n", int), *fields])
    deck = make_dataclass("Deck", [("cards", list[card])])

    class Decks(Transactional):
        rows: Table[int, deck]

        @command
        def fill(self, count: int) -> None:
            self.rows[1] = deck([card(n, *["kept"] * len(fields)) for n in range(count)])

    return [Decks()]


def old():
    return [shop_with()()]


def new():
    return [Later("Shop")]


@contextmanager
def running(make):
    made, nodes = make(), free_addresses(1)
    with Node(1, nodes, objects=made, data_dir="data", settings=Settings(request_timeout_s=HANG_S)) as node:
        words = (
            "--nodes=1={}:{}".format(*nodes[1]),
            f"--objects={__name__}:{make.__name__}",
            f"--timeout={HANG_S}",
        )
        yield Running(made, words).run, made[0], lambda: node.wait(node.read_index)


@pytest.fixture
def points(tmp_path, monkeypatch):
    """The entries before three mistakes, and after each. Only the last one deletes a note."""
    monkeypatch.chdir(tmp_path)
    with running(old) as (_, shop, _):
        shop.save.wait(1, (1, ""))
    with running(new) as (_, shop, index):
        for id in 2, 3:
            shop.save.wait(id, (id, "kept"))
        found = [index()]
        for method, *values in (shop.purge, 1), (shop.save, 2, (0, "kept")), (shop.purge, 3):
            method.wait(*values)
            found.append(index())
    return found


def test_log_selects_a_command_of_the_later_release(points):
    with running(old) as (run, _, _):
        assert run("log", "--command=purge").stdout.count("Shop.purge(") == 2
        assert "give 'purge'" in run("log", "--command=purg", "--follow", code=2).stderr


def test_export_names_only_the_data_that_it_leaves_out(points):
    with running(old) as (run, _, _):
        for words in (), (f"--at={points[0]}",):
            assert "lacks them: Card.note, Shop.limit;" in run("export", *words).stderr
            assert "lacks them: Card.note;" in run("export", "--only=Shop.rows", *words).stderr
            assert "lacks" not in run("export", "--only=Shop.total", *words).stderr


def test_undo_returns_no_record_without_its_values(points):
    undo = "import", "past.jsonl"
    with running(old) as (run, shop, _):
        run("export", "past.jsonl", f"--at={points[0]}")
        assert "Card.note" in run(*undo, f"--until={points[3]}", code=1).stderr
    with running(new) as (run, shop, _):
        assert "Card.note" in run(*undo, f"--until={points[2]}", code=1).stderr
    with running(old) as (run, shop, _):
        run(*undo, f"--until={points[2]}")
        assert [each.n for each in shop.cards.wait().values()] == [1, 2]
    with running(new) as (run, shop, _):
        run("export", "past.jsonl", "--force", f"--at={points[0]}")
        run(*undo, f"--until={points[3]}")
        assert [each.note for each in shop.cards.wait().values()] == ["", "kept", "kept"]


def test_undo_returns_no_record_inside_an_existing_row_without_its_values(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    with running(decks_with) as (_, decks, _):
        decks.fill.wait(0)
    with running(lambda: decks_with(("note", str, ""))) as (_, decks, index):
        decks.fill.wait(2)
        before = index()
        decks.fill.wait(0)
        after = index()
    with running(decks_with) as (run, _, _):
        run("export", "past.jsonl", f"--at={before}")
        assert "Card.note" in run("import", "past.jsonl", f"--until={after}", code=1).stderr
