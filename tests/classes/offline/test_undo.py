"""`totora undo` returns the records of a mistake to their former state, and reports every later write of them."""

import asyncio
import json
import random
import shlex
import shutil
from contextlib import ExitStack
from dataclasses import dataclass
from datetime import UTC, datetime
from pathlib import Path
from typing import Annotated
from uuid import UUID

import msgspec
import pytest

from support.ports import free_addresses
from support.waiting import HANG_S, eventually_in_thread
from tests.classes.offline import bank
from tests.classes.offline.bank import running
from tests.classes.offline.shop import saved
from tests.cli.in_process import invoke
from tests.machinery.marks import marked
from totora import (
    Context,
    Events,
    InvalidRequest,
    Node,
    Service,
    Settings,
    Table,
    Transactional,
    command,
    query,
)
from totora.classes.effects import unchanged_keys
from totora.classes.store.changes import UnchangedKeys
from totora.classes.store.effects import Effects, decode_items, decode_noted_items
from totora.cli.classes.records import batching, undoing
from totora.cli.classes.records.cluster import Cluster
from totora.cli.classes.records.importing import Import
from totora.cli.classes.records.undo_writer import UndoWriter
from totora.objects import Counter, Dict, Queue, Set
from totora.offline.past import open_past
from totora.offline.points import find_point
from totora.raft.core.batch import Kind
from totora.rules import RULES


@dataclass
class Row:
    number: int


class Book(Transactional):
    records: Table[int, Row]
    numbers: Table[int, int]
    last: int = 0
    news = Events(str)

    @command
    def do(self, steps: list[tuple[str, str, int, int]]) -> None:
        for verb, name, key, number in steps:
            table = getattr(self, name)
            if name == "last":
                self.last = number
            elif verb == "put":
                table[key] = Row(number) if name == "records" else number
            elif verb == "pop":
                table.pop(key, None)
            elif verb == "read":
                table.get(key)
            elif verb == "clear":
                table.clear()
            else:
                for each in table.range(key):
                    del table[each]

    @command
    def set(self, key: int, number: int) -> None:
        self.records[key].number = number

    @command
    def set_all(self, number: int) -> None:
        for each in self.records.values():
            each.number = number

    @command
    def set_soon(self, number: int) -> None:
        Context(self).after(0, self.set_and_count, number)

    @command
    def set_and_count(self, number: int) -> None:
        self.set_all.direct(number)
        self.last += 1

    @command
    def announce(self, text: str) -> None:
        self.last += 1
        self.news.emit(text)

    @command
    def discard(self, key: str) -> None:
        self.numbers.pop(int(key), None)

    @query
    def all(self) -> list[tuple[str, int, int]]:
        rows = [("records", key, each.number) for key, each in self.records.items()]
        return [*rows, *(("numbers", *each) for each in self.numbers.items()), ("last", 0, self.last)]


def objects():
    return [Book(), Dict(int, "prices"), Set(int, "sizes"), Counter("visits"), Queue(str, "mails")]


def started(site):
    site.book, site.prices, site.sizes, site.visits, site.mails = site.objects
    return site


@pytest.fixture(autouse=True)
def folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


@pytest.fixture
def site():
    with running(objects) as found:
        yield started(found)


def do(site, *steps):
    """Returns the index of the entry."""
    site.book.do.wait(list(steps))
    return site.index()


def put(site, **numbers):
    return do(site, *(("put", "numbers", ord(key), number) for key, number in numbers.items()))


def numbers(site):
    return {chr(key): number for name, key, number in site.book.all.wait() if name == "numbers"}


def undo(site, *words, code=0):
    """Returns the items of the plan by their kind."""
    found = {"calls": [], "record": [], "lasting": [], "warning": [], "summary": []}
    result = site.run("undo", "--json", *words, code=code)
    for item in map(json.loads, result.stdout.splitlines()):
        found[item["kind"]].append(item)
    assert found["summary"], result.stderr
    return found


# -- generated histories

KEYS = range(4)


def state_of(site):
    state = {(name, key): number for name, key, number in site.book.all.wait()}
    state |= {("prices", key): each for key in KEYS if (each := site.prices.get.wait(str(key))) is not None}
    return (
        state
        | {("sizes", key): key for key in site.sizes.all.wait()}
        | {("visits", 0): site.visits.get.wait()}
    )


def random_entry(site, rng, state):
    """Makes a call. Returns the keys that it assigns or deletes, and the others for which it is a conflict."""
    key, number = rng.choice(KEYS), rng.randrange(2)
    if rng.random() < 0.25:
        call, written = rng.choice(
            [
                (lambda: site.prices.put.wait(str(key), number), ("prices", key)),
                (lambda: site.prices.delete.wait(str(key)), ("prices", key)),
                (lambda: site.sizes.add.wait(key), ("sizes", key)),
                (lambda: site.sizes.remove.wait(key), ("sizes", key)),
                (lambda: site.visits.add.wait(number), ("visits", 0)),
            ]
        )
        call()
        return {written}, set()
    steps, written, cleared = [], set(), set()
    for name in rng.sample(["records", "numbers", "last"], rng.randint(1, 2)):
        verb = rng.choices(["put", "pop", "read", "clear", "range"], [8, 3, 2, 1, 1])[0]
        steps.append((verb, name, key, number))
        if name == "last":
            written.add((name, 0))
        elif verb in ("put", "pop"):
            written.add((name, key))
        elif verb == "read":
            cleared |= {(name, key)} & state.keys() if name == "records" else set()
        else:
            written |= {each for each in state if each[0] == name and (verb == "clear" or each[1] >= key)}
            if verb == "clear":
                cleared |= {(name, each) for each in KEYS}
                if rng.random() < 0.5:
                    steps.append(("put", name, key, number))
                    written.add((name, key))
    do(site, *steps)
    return written, cleared


def key_of(item):
    name = item.get("attribute", item["object"])
    return name, int(item.get("key", item.get("member", 0)))


def check_history(site, seed):
    rng, entries = random.Random(seed), []
    state = state_of(site)
    backup_at = rng.randrange(14)
    for number in range(14):
        if number == backup_at:
            site.backup("--force")
        first = site.index() + 1
        written, cleared = random_entry(site, rng, state)
        # The leader may append entries of its own before or after the call, so only this range is known.
        entries.append((range(first, site.index() + 1), state, written, cleared))
        state = state_of(site)
    chosen = rng.sample([each[0] for each in entries[4:]], rng.randint(1, 4))
    mistakes = [f"{each[0]}-{each[-1]}" for each in chosen]
    range_of = {index: each[0] for each in entries for index in each[0]}
    former, later = {}, {}
    for indexes, before, written, cleared in entries:
        if indexes in chosen:
            former = {key: before.get(key) for key in written} | former
        else:
            for key in (written | cleared) & former.keys():
                later.setdefault(key, []).append(indexes)

    plan = undo(site, *mistakes, *["--write"] * bool(later), code=int(bool(later)))
    assert state_of(site) == state
    assert {
        key_of(each): [range_of[one["entry"]] for one in each["later"]]
        for each in plan["record"]
        if "later" in each
    } == later

    resolution = rng.choice(["keep", "overwrite"])
    words = *mistakes, "--data=now.backup", "--write", *[f"--conflicts={resolution}"] * bool(later)
    done = undo(site, *words)["summary"][0]["entries"]
    returned = {key: each for key, each in former.items() if resolution == "overwrite" or key not in later}
    assert state_of(site) == {key: each for key, each in (state | returned).items() if each is not None}
    assert len(done) == bool(returned)
    if done:
        undo(site, *done, "--write")
        assert state_of(site) == state


@pytest.mark.slow
@pytest.mark.parametrize("seed", marked(range(3), release_from=2))
def test_generated_mistakes_are_undone_and_all_later_writes_are_reported(site, seed):
    for number in range(6):
        check_history(site, seed * 100 + number)


# -- writes during the undo


def before_each_transaction(patch, write, *, is_in_round_trip):
    """Call `write` before the undo reads the log for a transaction, or between that and the entry."""
    owner, name = (Cluster, "undo") if is_in_round_trip else (UndoWriter, "write")
    method = getattr(owner, name)
    sent = set()

    async def overtaken(self, *arguments):
        # A write of a record that is just being put back has a test of its own.
        numbers = {each.number for each in arguments[1]} if is_in_round_trip else set()
        if not numbers & sent:
            await asyncio.to_thread(write)
        changed = await method(self, *arguments)
        sent.update(() if changed else numbers)
        return changed

    patch.setattr(owner, name, overtaken)


def check_busy_undo(site, rng, patch, is_in_round_trip):
    def write():
        written, _ = random_entry(site, rng, state_of(site))
        state = state_of(site)
        late.update({key: state.get(key) for key in written})

    before, first, late = state_of(site), site.index() + 1, {}
    for _ in range(12):
        random_entry(site, rng, {})
    damaged = state_of(site)
    patch.setattr(batching, "CHANGES_MAX", rng.choice([2, 5, 1_000]))
    before_each_transaction(patch, write, is_in_round_trip=is_in_round_trip)
    resolution = rng.choice(["keep", "keep-written"])
    found = undo(site, f"{first}-{site.index()}", "--write", f"--conflicts={resolution}")
    kept = [each for each in found["record"] if each["action"] == "keep"]
    expected = before | {key_of(each): damaged.get(key_of(each)) for each in kept} | late
    assert state_of(site) == {key: each for key, each in expected.items() if each is not None}
    assert all(each["later"] and "(records)" not in str(each["later"]) for each in kept)
    assert found["summary"][0]["conflicts"] == found["summary"][0]["keep"] == len(kept)
    return len(kept)


@pytest.mark.slow
@pytest.mark.parametrize("is_in_round_trip", [False, True])
@pytest.mark.parametrize("seed", marked(range(2), release_from=1))
def test_generated_writes_during_an_undo_are_kept_and_named(site, monkeypatch, seed, is_in_round_trip):
    rng, kept = random.Random(seed), 0
    for _ in range(5):
        with monkeypatch.context() as patch:
            kept += check_busy_undo(site, rng, patch, is_in_round_trip)
    assert kept


@pytest.mark.slow
@pytest.mark.parametrize("is_in_round_trip", [False, True])
@pytest.mark.parametrize(
    ("late", "changes_max", "names"),
    [
        ({1: "b"}, 1_000, "bacde"),
        ({1: "z"}, 1_000, "zbcde"),
        ({4: "x"}, 1, "abcxe"),
        ({3: "d"}, 1, "abdxe"),
        ({6: "c"}, 1_000, "abdxec"),
    ],
)
def test_late_conflict_keeps_the_rows_that_need_its_unique_value(
    monkeypatch, late, changes_max, names, is_in_round_trip
):
    with running() as site:
        site.write(dict(enumerate("abcde", 1)))
        site.write(dict(enumerate("badxy", 1)))
        writes = iter([late])
        monkeypatch.setattr(batching, "CHANGES_MAX", changes_max)
        before_each_transaction(
            monkeypatch, lambda: site.write(next(writes, {})), is_in_round_trip=is_in_round_trip
        )
        said = site.run("undo", site.index(), "--write", "--conflicts=keep").stdout
        assert "".join(site.names().values()) == names
        assert said.count("\n! ") == sum(new != old for new, old in zip(names, "abcde", strict=False))
        assert "only partly undone" in said


@pytest.mark.slow
def test_transaction_that_always_meets_a_write_is_divided(site, monkeypatch):
    async def overtaken(self, id, writes, *more, method=Cluster.undo):
        if len(writes) > 3:
            await site.book.do([("put", "numbers", msgspec.msgpack.decode(writes[0].record[0]), 7)])
        return await method(self, id, writes, *more)

    bad = put(site, **dict.fromkeys("abcdefghijkl", 1))
    monkeypatch.setattr(Cluster, "undo", overtaken)
    undo(site, bad, "--write", "--conflicts=keep")
    assert numbers(site) == dict.fromkeys("abcdhi", 7)


@pytest.mark.slow
def test_equal_write_that_cannot_be_put_back_is_reported_at_the_end(site, monkeypatch):
    async def overtaken(*arguments, method=Cluster.undo):
        await site.book.do([("put", "numbers", ord("a"), next(values, 3))])
        return await method(*arguments)

    put(site, a=1, b=1)
    bad, values = put(site, a=2, b=2), iter([2])
    monkeypatch.setattr(batching, "CHANGES_MAX", 1)
    monkeypatch.setattr(Cluster, "undo", overtaken)
    said = site.run("undo", bad, "--write", "--conflicts=keep", code=1).stderr
    assert "correct that: Book.numbers[97]" in said
    assert numbers(site) == {"a": 3, "b": 1}


@pytest.mark.slow
@pytest.mark.parametrize("changes_max", [1, 1_000])
def test_printed_command_takes_the_undo_back(site, monkeypatch, changes_max):
    monkeypatch.setattr(batching, "CHANGES_MAX", changes_max)
    site.words = [part for each in site.words for part in each.split("=", 1)]
    bad = put(site, a=1, b=1, c=1)
    said = site.run("undo", bad, "--object", "Book", "--write", "--conflicts", "keep").stdout
    put(site, c=5)
    assert invoke(*shlex.split(said.partition("to take this back: totora ")[2])).exit_code == 0
    assert numbers(site) == {"a": 1, "b": 1, "c": 5}


# -- conflicts


def test_later_assignment_of_the_same_value_is_a_conflict(site):
    put(site, a=1, b=1)
    bad = put(site, a=2, b=2)
    good = put(site, b=2)
    result = site.run("undo", bad, "--write", code=1)
    assert f"! Book.numbers[98] was written later, by Book.do in entry {good}" in result.stdout
    assert "~ Book.numbers[97]: 2 -> 1" in result.stdout
    assert "nothing was written" in result.stderr
    undo(site, bad, "--write", "--conflicts=keep")
    assert numbers(site) == {"a": 1, "b": 2}


def test_later_deletion_of_a_missing_key_is_a_conflict(site):
    put(site, a=1)
    bad = do(site, ("clear", "numbers", 0, 0))
    site.book.discard.wait("97")
    site.book.discard.wait(str(2**70))  # No table can have this key, and the command still succeeds.
    assert "was deleted later, by Book.discard" in site.run("undo", bad, "--write", code=1).stdout


@pytest.mark.slow
def test_earlier_rules_note_no_keys_and_the_plan_says_so(monkeypatch):
    class Later:
        UNCHANGED_KEYS = RULES + 1

    monkeypatch.setattr("totora.classes.effects.leader_state.unchanged_keys", lambda *_: None)
    monkeypatch.setattr("totora.cli.classes.records.later_changes.Rule", Later)
    with running(objects) as site:
        bad = put(started(site), a=2)
        good = put(site, a=2)
        said = site.run("undo", bad).stdout
        assert f"up to entry {good}, the log has the feature level of an earlier totora" in said
        assert "0 conflicts" in said


@pytest.mark.slow
def test_plan_names_what_it_cannot_know_or_take_back(site):
    do(site, ("put", "records", 7, 1))
    bad = do(site, ("put", "records", 7, 2))
    site.book.announce.wait("sale")
    site.mails.put.wait("mail")
    last = site.index()
    other = do(site, ("put", "records", 8, 1))
    said = site.run("undo", f"{bad}-{last}").stdout
    assert "cannot be taken back: events of Book.news (1)" in said
    assert "cannot be taken back: calls of mails.put (1)" in said
    assert (
        f"Book.records was written later, which may depend on what is undone: Book.do in entry {other}"
        in said
    )
    assert ("records", 7, 2) in site.book.all.wait(), "it writes only with --write"


def test_runs_of_a_command_are_undone_one_after_the_other(site):
    put(site, a=8)
    first, second = put(site, a=4), put(site, a=2)
    undo(site, first, "--write", code=1)
    (again,) = undo(site, second, "--write")["summary"][0]["entries"]
    undo(site, again, "--write")
    assert undo(site, first, code=1)["record"][0]["later"] == [{"entry": second, "command": "Book.do"}]
    for entry, number in (second, 4), (first, 8):
        undo(site, entry, "--write")
        assert numbers(site) == {"a": number}


@pytest.mark.parametrize("number", [2, 3])
@pytest.mark.parametrize("is_in_round_trip", [False, True])
def test_write_after_the_plan_stops_the_undo(site, monkeypatch, number, is_in_round_trip):
    owner, name = (Cluster, "undo") if is_in_round_trip else (undoing.Undo, "write")

    method = getattr(owner, name)

    async def overtaken(*arguments):
        await site.book.do([("put", "numbers", ord("b"), number)])
        return await method(*arguments)

    put(site, a=1, b=1)
    bad = put(site, a=2, b=2)
    monkeypatch.setattr(owner, name, overtaken)
    said = site.run("undo", bad, "--write", "--conflicts=overwrite", code=1).stderr
    assert "Book.numbers[98]" in said
    if is_in_round_trip and number == 2:
        assert "has overwritten what was written just before it" in said
    else:
        assert "since the plan" in said
        assert "stop the writers" in said
        assert numbers(site) == {"a": 2, "b": number}


def test_interrupted_undo_continues_and_keeps_writes_in_between(site, monkeypatch):
    async def interrupted(self, *arguments, method=Cluster.undo):
        await method(self, *arguments)
        raise KeyboardInterrupt

    put(site, a=1, b=1, c=1)
    bad = put(site, a=2, b=2, c=2, d=2)
    monkeypatch.setattr(batching, "CHANGES_MAX", 2)
    with monkeypatch.context() as patch:
        patch.setattr(Cluster, "undo", interrupted)
        patch.setattr("totora.cli.support.ctrl_c.received", set())
        site.run("undo", bad, "--write", code=130)
    assert numbers(site) == {"a": 1, "b": 2, "c": 2}
    put(site, a=5)
    undo(site, bad, "--write")
    assert numbers(site) == {"a": 5, "b": 1, "c": 1}


@pytest.mark.slow
@pytest.mark.parametrize("changes_max", [2, 1_000])
def test_unique_values_return_unless_another_row_has_taken_them(monkeypatch, changes_max):
    monkeypatch.setattr(batching, "CHANGES_MAX", changes_max)
    with running() as site:
        site.write({1: "a", 2: "b", 3: "c", 4: "d", 5: "e", 6: "f"})
        site.write({1: "b", 2: "a", 3: None, 7: "c", 4: "e", 5: "x", 8: "d", 6: "y"})
        bad = site.index()
        site.write({9: "f"})
        before = site.names()
        for words in (), ("--conflicts=overwrite",):
            assert (
                "would be a duplicate in Ledger.by_name"
                in site.run("undo", bad, "--write", *words, code=1).stdout
            )
        assert site.names() == before
        undo(site, bad, "--write", "--conflicts=keep")
        assert site.names() == {1: "a", 2: "b", 3: "c", 4: "d", 5: "e", 6: "y", 9: "f"}


class Codes(Transactional):
    rows: Table[Annotated[str, msgspec.Meta(max_length=3)], int]

    @command
    def put(self, key: str) -> None:
        self.rows[key] = 1

    @command
    def discard(self, key: str) -> None:
        self.rows.pop(key, None)


def codes():
    return [Codes()]


@pytest.mark.slow
def test_deletion_of_a_key_that_the_table_refuses_is_ignored():
    with running(codes) as site:
        (table,) = site.objects
        table.put.wait("abc")
        at = site.index()
        table.discard.wait("abc")
        bad = site.index()
        table.discard.wait("too long")
        assert undo(site, bad)["summary"][0]["add"] == 1
        assert "added 1" in site.undo(at, f"--until={bad}").stdout


@pytest.mark.slow
@pytest.mark.parametrize("is_timer", [False, True])
@pytest.mark.parametrize("fetched_max", [1, 100])
def test_equal_change_in_place_is_a_possible_conflict(site, monkeypatch, is_timer, fetched_max):
    monkeypatch.setattr(unchanged_keys, "FETCHED_MAX", fetched_max)
    do(site, *(("put", "records", key, 1) for key in (1, 2, 3)))
    at = site.index()
    bad = do(site, ("put", "records", 1, 2), ("put", "records", 2, 2), ("pop", "records", 3, 0))
    (site.book.set_soon if is_timer else site.book.set_and_count).wait(2)
    eventually_in_thread("it has run", lambda: ("last", 0, 1) in site.book.all.wait())
    do(site, ("put", "records", 2, 2))
    said = site.run("undo", bad, "--write", code=1).stdout
    assert "! Book.records[1] was possibly written later, by " in said
    assert "+ Book.records[3]" in said, "no command can fetch a missing row"
    assert "2 conflicts" in said
    imported = site.undo(at, f"--until={bad}", "--dry-run")
    assert "records[2] was written later" in imported.stdout
    assert "later commands have fetched 1 row" in imported.stderr
    undo(site, bad, "--write", "--conflicts=keep")
    assert [number for _, _, number in site.book.all.wait()[:3]] == [2, 2, 1]
    undo(site, bad, "--write", "--conflicts=keep-written")
    assert [number for _, _, number in site.book.all.wait()[:3]] == [1, 2, 1]


@pytest.mark.slow
@pytest.mark.parametrize("fetched_max", [1, 100])
def test_import_returns_rows_that_were_only_fetched(site, monkeypatch, fetched_max):
    async def after_a_read(*arguments, method=Import.write):
        await site.book.do(reads)
        return await method(*arguments)

    monkeypatch.setattr(unchanged_keys, "FETCHED_MAX", fetched_max)
    monkeypatch.setattr(Import, "write", after_a_read)
    reads = [("read", "records", key, 0) for key in (1, 2)]
    at = do(site, ("put", "records", 1, 1), ("put", "records", 2, 1))
    site.book.set_all.wait(9)
    bad = site.index()
    do(site, *reads)
    said = site.undo(at, f"--until={bad}").stderr
    assert site.book.all.wait()[:2] == [("records", 1, 1), ("records", 2, 1)]
    assert "later commands have fetched 2 rows" in said
    assert "Book.do has possibly written rows of this import" in said
    assert "totora undo" in said


@pytest.mark.slow
def test_scans_of_a_table_are_one_item_for_each_row_that_existed(site, monkeypatch):
    """Otherwise the time of a plan would grow with the product of rows and scans."""

    def scan():
        return do(site, ("read", "records", 1, 0), ("read", "records", 2, 0))

    monkeypatch.setattr(unchanged_keys, "FETCHED_MAX", 1)
    do(site, *(("put", "records", key, 1) for key in (1, 2, 3)))
    early = do(site, ("put", "records", 4, 1))
    scan()
    bad = do(site, ("put", "records", 1, 2), ("pop", "records", 3, 0))
    scans = [scan() for _ in range(3)]
    later = {each["key"]: each.get("later") for each in undo(site, bad, code=1)["record"]}
    item = {"entry": scans[0], "command": "Book.do", "possibly": True, "number": 3, "last": scans[-1]}
    assert later == {1: [item], 3: None}
    said = site.run("undo", early, bad, code=1).stdout
    assert (
        f"[1] was possibly written later, by 3 calls of Book.do in entries {scans[0]} to {scans[-1]}" in said
    )
    assert "[4] was possibly written later, by 4 calls of Book.do" in said


@pytest.mark.slow
def test_fetch_that_is_newer_than_the_plan_does_not_stop_keep_written(site):
    bad = do(site, ("put", "records", 1, 1), ("put", "records", 2, 1))
    do(site, ("read", "records", 1, 0))
    command = printed_command(site.run("undo", bad, code=1))
    do(site, ("read", "records", 2, 0))
    assert invoke(*command, "--conflicts=keep-written").exit_code == 0
    assert site.book.all.wait() == [("last", 0, 0)]


@pytest.mark.slow
def test_conflict_with_an_undone_entry_names_its_remedy(site):
    put(site, a=1)
    first = do(site, ("clear", "numbers", 0, 0))
    put(site, b=1)
    second = do(site, ("clear", "numbers", 0, 0))
    undo(site, second, "--write")
    assert "even if they are undone already" in site.run("undo", first, "--write", code=1).stderr
    undo(site, first, second, "--write")
    assert numbers(site) == {"a": 1, "b": 1}


@pytest.mark.slow
def test_no_transaction_leaves_a_row_above_its_counter(site, monkeypatch):
    async def observed(*arguments, method=Cluster.undo):
        changed = await method(*arguments)
        states.append((await site.book.all(), await site.prices.size()))
        return changed

    first = do(site, ("put", "last", 0, 1), ("put", "numbers", 1, 1))
    site.prices.put.wait("1", 1)
    monkeypatch.setattr(batching, "CHANGES_MAX", 1)
    monkeypatch.setattr(Cluster, "undo", observed)
    states = []
    done = undo(site, first, site.index(), "--write")["summary"][0]["entries"]
    undo(site, *done, "--write")
    assert len(states) == 6
    assert [each for each in states if ("last", 0, 0) in each[0]] == [([("last", 0, 0)], 0)]


@pytest.mark.slow
def test_failed_undo_with_a_ready_made_object_has_written_nothing(site, monkeypatch):
    async def overtaken(*arguments, method=Cluster.undo):
        await site.prices.put("x", 7)
        return await method(*arguments)

    put(site, a=1, b=1)
    first = put(site, a=2, b=2)
    site.prices.put.wait("x", 1)
    last = site.index()
    with monkeypatch.context() as patch:
        patch.setattr(Cluster, "undo", overtaken)
        assert "was written since the plan" in site.run("undo", first, last, "--write", code=1).stderr
    undo(site, first, last, "--write", "--conflicts=keep")
    assert numbers(site) == {"a": 1, "b": 1}
    assert site.prices.get.wait("x") == 7


@pytest.mark.slow
@pytest.mark.parametrize("words", [(), ("--data=now.backup",)])
def test_writes_of_a_ready_made_object_are_undone_one_after_the_other(site, words):
    site.prices.put.wait("x", 1)
    first = site.index()
    site.prices.put.wait("x", 2)
    second = site.index()
    site.backup()
    for entry, price in (second, 1), (first, None):
        undo(site, entry, "--write", *words)
        assert site.prices.get.wait("x") == price


def printed_command(result):
    return shlex.split(result.stderr.partition(": totora ")[2].splitlines()[0])


@pytest.mark.slow
def test_printed_command_writes_the_plan_that_was_read(site):
    put(site, a=1)
    bad = put(site, a=2)
    command = printed_command(site.run("undo", f"--from={bad}"))
    put(site, g=9)
    assert "--write needs --to" in site.run("undo", f"--from={bad}", "--write", code=2).stderr
    assert invoke(*command).exit_code == 0
    assert numbers(site) == {"a": 1, "g": 9}


@pytest.mark.slow
def test_conflict_that_is_newer_than_the_plan_is_not_overwritten(site):
    bad = put(site, a=1, b=1)
    put(site, a=2)
    command = printed_command(site.run("undo", bad, code=1))
    put(site, b=2)
    refused = invoke(*command, "--conflicts=overwrite")
    assert "1 conflict that your plan did not have" in refused.stderr
    assert numbers(site) == {"a": 2, "b": 2}
    assert invoke(*printed_command(refused)).exit_code == 0
    assert numbers(site) == {}


@pytest.mark.slow
def test_plan_warns_of_an_entry_that_is_only_partly_undone(site):
    whole = put(site, z=1)
    bad = do(site, ("put", "last", 0, 1), ("put", "numbers", 1, 1))
    do(site, ("put", "numbers", 1, 2))
    for words, code in ((), 1), (("--conflicts=keep",), 0):
        said = site.run("undo", whole, bad, *words, code=code).stdout
        (warning,) = [line for line in said.splitlines() if "partly undone" in line]
        assert f"entry {bad} is" in warning
        assert warning.endswith("Kept: Book.numbers[1]. Returned: Book.last")
    assert "partly" not in site.run("undo", whole, bad, "--conflicts=overwrite").stdout


# -- entries and history


@pytest.mark.slow
def test_only_a_command_that_leaves_a_used_row_unchanged_has_a_note(site):
    """Nodes of all releases must decode the note as if it were not there."""
    do(site, ("put", "records", 1, 1), ("put", "numbers", 1, 1))
    do(site, ("read", "numbers", 1, 0), ("put", "records", 5, 2))
    do(
        site,
        ("put", "records", 1, 1),
        ("put", "records", 2, 1),
        ("read", "records", 5, 0),
        ("pop", "numbers", 3, 0),
    )
    site.backup()
    with open_past(Path("now.backup")) as found:
        pieces = [
            each.only_payload()[1:] for each in found.batches(1, site.index()) if each.kind == Kind.EFFECTS
        ]
    lengths = [len(msgspec.msgpack.decode(each)[0]) for each in pieces[-3:]]
    assert lengths == [len(Effects.__struct_fields__) + extra for extra in (0, 0, 1)]
    assert type(decode_items(pieces[-1])[0]) is Effects
    assert decode_noted_items(pieces[-1])[0].unchanged == [
        UnchangedKeys("Book", "records", [b"\x01"], [], b"\x91\x05"),
        UnchangedKeys("Book", "numbers", [], [b"\x03"], b"\x90"),
    ]


@pytest.mark.slow
def test_mistake_on_both_sides_of_a_backup_is_replayed_once(site):
    site.visits.add.wait(100)
    first = put(site, a=1)
    site.backup()
    put(site, z=1)
    site.visits.add.wait(5)
    undo(site, first, site.index(), "--data=now.backup", "--write")
    assert site.visits.get.wait() == 100


@pytest.mark.slow
def test_calls_of_one_batch_are_distinguished(site):
    async def together():
        await asyncio.gather(*(site.book.do([("put", "numbers", 97 + each // 2, each)]) for each in range(6)))

    asyncio.run(together())
    last = site.index()
    undo(site, last - 4, last - 2, last, "--write")
    assert numbers(site) == {"a": 0, "b": 2, "c": 4}


def test_command_and_time_select_the_entries(site):
    def moment():
        site.backup("--force")
        return datetime.fromtimestamp(find_point(Path("now.backup"), None).time_s + 2e-6, UTC).isoformat()

    site.book.announce.wait("good")
    start = moment()
    for number in range(2):
        site.book.announce.wait("bad")
        put(site, a=number)
    end = moment()
    site.book.announce.wait("later")
    words = "--command=announce", f"--from={start}"
    assert undo(site, *words, f"--to={end}", code=1)["calls"][0]["number"] == 2
    undo(site, *words, f"--to={site.index()}", "--write")
    assert site.book.all.wait() == [("numbers", 97, 1), ("last", 0, 1)]


@pytest.mark.slow
def test_wrong_selection_is_refused(site):
    bad = put(site, a=1)
    for words in (), ("--command=do",), (bad, "--from=1"), (bad, "--to=9"), ("5-3",), ("x",), ("0",):
        site.run("undo", *words, code=2)
    for words in (1,), (bad, 1), (bad + 1,), (bad, "--command=typo"), (f"--from={bad + 5}", f"--to={bad}"):
        assert "nothing was written" in site.run("undo", *words, "--write", code=1).stderr
    for right, wrong in ("--command=do", "--command=typo"), ("--object=Book", "--object=typo"):
        assert "'typo'" in site.run("undo", bad, right, wrong, "--write", code=1).stderr
    assert numbers(site) == {"a": 1}


@pytest.mark.slow
def test_backup_has_the_history_that_the_cluster_has_lost(site):
    put(site, a=1, b=1)
    first = put(site, a=2)
    site.snapshot()
    site.backup("--history")
    second = put(site, b=2)
    site.snapshot()
    assert "give --data with a backup" in site.run("undo", first, second, code=1).stderr
    undo(site, first, second, "--data=now.backup", "--write")
    assert numbers(site) == {"a": 1, "b": 1}
    site.snapshot()
    site.snapshot()
    assert "the log no longer has" in site.run("undo", first, "--data=now.backup", code=1).stderr
    assert "that time no more" in site.run("undo", "--from=2020-01-01T00:00Z", code=1).stderr


@pytest.mark.slow
def test_backup_of_another_cluster_or_history_is_refused():
    with running(objects, "data") as site:
        bad = put(started(site), a=1)
    shutil.copytree("data", "copy")
    with running(objects, "data") as site:
        put(started(site), a=2)
        site.backup()
    with running(objects, "copy") as site:
        for number in range(3):
            put(started(site), b=number)
        assert "another history" in site.run("undo", bad, "--data=now.backup", code=1).stderr
        assert "is no backup" in site.run("undo", bad, "--data=data", code=1).stderr
    with running(objects) as site:
        assert "another cluster" in site.run("undo", bad, "--data=now.backup", code=1).stderr


@pytest.mark.slow
def test_member_with_the_longest_log_is_read():
    nodes, members = free_addresses(2), [objects(), objects()]
    listed = ",".join("{}={}:{}".format(id, *address) for id, address in nodes.items())
    with ExitStack() as stack:
        settings = Settings(request_timeout_s=HANG_S)
        started_nodes = [
            stack.enter_context(
                Node(id, nodes, objects=members[id - 1], settings=settings, data_dir=":memory:")
            )
            for id in nodes
        ]
        site = bank.Site(
            members[0], (f"--nodes={listed}", f"--objects={__name__}:objects", f"--timeout={HANG_S}")
        )
        site.node = started_nodes[0]
        bad = put(started(site), a=1)
        for _ in range(2):
            site.snapshot()
        for _ in range(4):  # A client begins with a random node.
            assert undo(site, bad)["summary"][0]["delete"] == 1


# -- other kinds of programs


def only_ready_made():
    return [Dict(str, "prices")]


@pytest.mark.slow
def test_keys_get_their_former_expiry_also_without_transactional_classes():
    with running(only_ready_made) as site:
        (prices,) = site.objects
        prices.put.wait("long", "a", ttl_s=3_600)
        prices.put.wait("short", "a", ttl_s=0.05)
        for key in "short", "long", "new":
            prices.put.wait(key, "b")
        first = json.loads(site.run("log", "--key=short", "--json").stdout.splitlines()[-1])["index"]
        prices.put.wait("clock", "a", ttl_s=0.05)
        words = f"{first}-{site.index() - 1}", "--write"
        eventually_in_thread("the former value has expired", lambda: prices.get.wait("clock") is None)
        for _ in range(2):
            undo(site, *words)
            assert [(each["key"], each["value"], each["ttl_s"] <= 3_600) for each in site.records()] == [
                ("long", "a", True)
            ]


def small_dictionary():
    return Service(*only_ready_made(), settings=Settings(entry_max_bytes=2_000))


def small_dictionary_and_book():
    return Service(*only_ready_made(), Book(), settings=Settings(entry_max_bytes=2_000))


@pytest.mark.slow
@pytest.mark.parametrize("has_book", [False, True])
def test_value_that_cannot_be_sent_is_refused_before_any_write(has_book):
    def make():
        return [*only_ready_made(), Book()] if has_book else only_ready_made()

    service = small_dictionary_and_book if has_book else small_dictionary
    with running(make, entry_max_bytes=2_000, execute_on="all") as site:
        site.words = (site.words[0], f"--objects={__name__}:{service.__name__}", site.words[2])
        prices = site.objects[0]
        prices.put.wait("m", "g" * 1_200)
        first = site.index() + 1
        prices.put.wait("a", "bad")
        prices.put.wait("m", "b" * 1_200)
        entries = f"{first}-{site.index()}"
        assert 'prices["m"] cannot return' in site.run("undo", entries, "--write", code=1).stderr
        assert prices.get.wait("a") == "bad"
        if not has_book:  # Otherwise only an entry shows that every node executes the commands.
            assert 'prices["m"] cannot return' in site.run("undo", entries, code=1).stderr
        prices.put.wait("m", "g" * 1_200)
        undo(site, entries, "--write", "--conflicts=keep")
        assert prices.get.wait("a") is None


@pytest.mark.slow
def test_plan_shows_a_change_of_the_expiry(site):
    site.prices.put.wait("x", 1, ttl_s=900)
    site.prices.put.wait("x", 1)
    bad = site.index()
    assert '~ prices["x"] expires: never -> in ' in site.run("undo", bad).stdout
    plan = undo(site, bad, "--write")
    assert plan["record"][0]["ttl_s"]["before"] is None
    assert 0 < plan["record"][0]["ttl_s"]["after"] <= 900
    (done,) = plan["summary"][0]["entries"]
    assert " s -> never" in site.run("undo", done).stdout


@pytest.mark.slow
def test_commands_that_every_node_executes_are_refused():
    with running(bank.first, execute_on="all") as site:
        site.write({1: "a"})
        assert "every node executes" in site.run("undo", site.index(), "--write", code=1).stderr


@pytest.mark.slow
def test_rows_that_have_missed_a_migration_are_refused():
    with running(bank.first, "data") as site:
        site.write({1: "a", 2: "b"})
        site.write({2: "b"})
        bad = site.index()
    with running(bank.capitals, "data") as site:
        eventually_in_thread("it has run", lambda: site.names() == {2: "B"})
        said = site.run("undo", bad, "--write", "--conflicts=keep", code=1).stderr
        assert "the migration Capitals.convert lies between" in said
        assert site.names() == {2: "B"}
        assert (
            "undoes the migration"
            in site.run("undo", f"--from={bad + 1}", f"--to={site.last_index()}", "--write").stdout
        )
        assert site.names() == {2: "b"}


@pytest.mark.slow
def test_record_that_exceeds_an_entry_returns():
    with running(bank.first, entry_max_bytes=2_000) as site:
        site.words = (site.words[0], f"--objects={__name__}:small_entries", site.words[2])
        site.run("import", saved(Path("large.jsonl"), [LARGE]))
        site.write({})
        undo(site, site.index(), "--write")
        assert site.names() == {1: LARGE["value"]}


LARGE = {"object": "names", "attribute": "rows", "key": 1, "value": "x" * 9_000}


def small_entries():
    return Service(*bank.first(), settings=Settings(entry_max_bytes=2_000))


# -- dry runs of an import


def small_ledger():
    return Service(*bank.objects(), settings=Settings(entry_max_bytes=2_000))


def accounts_file(count):
    lines = [
        {
            "object": "Ledger",
            "attribute": "accounts",
            "key": [str(UUID(int=1)), id],
            "value": {"name": f"{id:0100}"},
        }
        for id in range(1, count + 1)
    ]
    return saved(Path("accounts.jsonl"), lines)


@pytest.mark.slow
def test_dry_run_finds_a_duplicate_or_says_why_it_cannot(monkeypatch):
    async def refused(*_):
        raise InvalidRequest("it is refused")

    with running(entry_max_bytes=2_000) as site:
        site.words = (site.words[0], f"--objects={__name__}:small_ledger", site.words[2])
        site.write({0: f"{40:0100}"})
        words = "import", accounts_file(60), "--dry-run"
        assert "would be a duplicate" in site.run(*words, code=1).stderr
        monkeypatch.setattr(Cluster, "holders", refused)
        assert "it is refused" in site.run(*words, code=1).stderr


@pytest.mark.slow
@pytest.mark.parametrize("execute_on", ["leader", "all"])
def test_dry_run_of_a_large_record_appends_nothing(execute_on):
    with running(bank.first, entry_max_bytes=2_000, execute_on=execute_on) as site:
        site.words = (site.words[0], f"--objects={__name__}:small_entries", site.words[2])
        site.write({2: "b"})
        before = site.index()
        said = site.run("import", saved(Path("large.jsonl"), [LARGE]), "--dry-run").stderr
        assert ("not checked whether it can be sent in chunks" in said) == (execute_on == "all")
        assert site.index() == before
