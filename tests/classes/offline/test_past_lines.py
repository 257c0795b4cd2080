"""`export --at`, `import` and `restore --at` bring back a past state, and an import overwrites no later change."""

import errno
import json
import random
import re
import shlex
import threading
from concurrent.futures import ThreadPoolExecutor
from datetime import datetime, timedelta, timezone
from pathlib import Path
from uuid import UUID

import pytest

from support.waiting import eventually_in_thread
from tests.classes.offline.bank import Ledger, Names, capitals, first, running
from tests.classes.offline.shop import saved
from tests.cli.in_process import invoke
from tests.machinery.pages import ROOT
from totora import Baseline, Context, command, migration
from totora.cli.classes.records import importing, line_memory
from totora.objects import Counter
from totora.offline.points import find_point

pytestmark = pytest.mark.slow


@pytest.fixture(autouse=True)
def folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


@pytest.fixture
def site():
    with running() as found:
        yield found


def restore(at, name="new"):
    return invoke("restore", "now.backup", f"--at={at}", f"--data={name}", "--id=1", "--write")


def test_procedure_of_the_manual_under_traffic_and_across_a_snapshot():
    page, printed, is_done = (ROOT / "docs/appendix/guide/undo.md").read_text(), "", threading.Event()
    expected = {id: f"old {id}" for id in range(-1_500, 0)}

    def traffic():
        while not is_done.wait(0.02):
            site.write(new := {len(expected): f"new {len(expected)}"})
            expected.update(new)

    with running(data_dir="data") as site, ThreadPoolExecutor() as pool:
        site.write(expected)
        writing = pool.submit(traffic)
        try:
            earliest = site.snapshot()
            site.objects[0].purge.wait()
            site.snapshot()
            for line in re.findall(r"^ *totora (.*)", page, re.MULTILINE):
                found = re.search(r"(\d+) +\d+ +Ledger.purge", printed)
                bad = int(found[1]) if found else 0
                names = {
                    "bank:service": "tests.classes.offline.bank:objects",
                    "1203": str(bad - 1),
                    "1204": str(bad),
                }
                result = invoke(
                    *(names.get(word, word) for word in shlex.split(line)), TOTORA_NODES=site.words[0][8:]
                )
                assert result.exit_code == 0, result.output
                printed += result.output
        finally:
            is_done.set()
        writing.result()
        assert f"the history reaches back to entry {earliest} (20" in printed
        assert site.names() == expected
    with running(data_dir="restored") as site:
        assert set(range(-1_500, 0)) <= site.names().keys() <= expected.keys()


@pytest.mark.parametrize("has_end", [False, True])
def test_each_history_of_a_record(site, has_end):
    """A key has a step during the mistake, and two after it. The last one follows the export."""
    histories = dict(enumerate(a + b + c for a in "-wd" for b in "-wd" for c in "-wd"))
    histories = {id: each for id, each in histories.items() if "dd" not in each.replace("-", "")}
    prices, sizes = site.objects[1:3]

    def step(number):
        kinds = {id: f"w{each}"[number] for id, each in histories.items()}
        names = {id: f"{id} {number}" if kind == "w" else None for id, kind in kinds.items() if kind != "-"}
        site.write(names)
        for id, name in names.items():
            _ = prices.put.wait(str(id), name) if name else prices.delete.wait(str(id))
            (sizes.add if name else sizes.remove).wait(id)
        return site.index()

    at, until, _ = map(step, range(3))
    site.run("export", "past.jsonl", f"--at={at}")
    step(3)
    returning = ("w--", "d--") if has_end else ("d--", "-d-", "--d")
    expected = site.names() | {id: f"{id} 0" for id, each in histories.items() if each in returning}
    conflicts = {
        id
        for id, each in histories.items()
        if each not in returning and (each[0] != "-" if has_end else "w" in each)
    }
    for _ in range(2):
        said = site.run("import", "past.jsonl", *[f"--until={until}"] * has_end).stderr
        assert site.names() == expected
        assert [prices.get.wait(str(id)) for id in histories] == list(map(expected.get, histories))
        assert set(sizes.all.wait()) == set(expected)
        assert set(map(int, re.findall(r"accounts\[.*,(\d+)\]\] was", said))) == conflicts


def with_timer():
    class Planner(Ledger):
        @command
        def plan(self) -> None:
            Context(self).after(0, visits.add, 5)

    return [Planner(), visits := Counter("visits")]


def test_later_change_by_a_timer_is_a_conflict():
    with running(with_timer) as site:
        planner, visits = site.objects
        visits.add.wait(1)
        at = site.index()
        visits.add.wait(100)
        until = site.index()
        planner.plan.wait()
        eventually_in_thread("the timer runs", lambda: visits.get.wait() == 106)
        assert "1 conflict" in site.undo(at, f"--until={until}").stdout
        assert visits.get.wait() == 106


def test_change_during_the_import_is_a_conflict(site, monkeypatch):
    async def overtaken(self, progress, write=importing.Import.write):
        for name in "other", None:
            await site.objects[0].write({1: name})
        await write(self, progress)

    site.write({1: "a", 2: "b"})
    at = site.index()
    site.objects[0].purge.wait()
    monkeypatch.setattr(importing.Import, "write", overtaken)
    result = site.undo(at, f"--until={site.index()}", "--json")
    assert site.names() == {2: "b"}
    assert json.loads(result.stdout).items() >= {"add": 1, "change": 1, "conflict": 1, "written": 2}.items()


@pytest.mark.parametrize("seed", range(3))
def test_only_real_duplicates_are_conflicts(site, seed, monkeypatch):
    """The mistake deletes some rows and shuffles the names of the others. A new row takes one of the free names."""
    monkeypatch.setattr(importing, "BATCH_BYTES_MAX", 300)
    rng, before = random.Random(seed), {id: str(id) for id in range(16)}
    site.write(before)
    at = site.index()
    mistake = dict(enumerate(["1", "0", *rng.sample([*map(str, range(2, 13)), None, None, None], 14)]))
    site.write(mistake)
    until = site.index()
    site.write({99: "15"})
    kept, name = {}, "15"
    while name is not None:
        kept[int(name)] = name = mistake[int(name)]
    planned = site.undo(at, f"--until={until}", "--dry-run").stderr
    assert planned.count("would be a duplicate in Ledger.by_name") == len(kept)
    said = site.undo(at, f"--until={until}").stderr
    assert site.names() == {id: name for id, name in (before | kept | {99: "15"}).items() if name}
    assert said.count("would be a duplicate in Ledger.by_name") == len(kept)


def lines_of(names):
    place = {"object": "Ledger", "attribute": "accounts"}
    return [place | {"key": [str(UUID(int=1)), id], "value": {"name": name}} for id, name in names.items()]


@pytest.mark.parametrize("seed", range(3))
def test_dry_run_and_import_agree_about_duplicates(site, seed, monkeypatch):
    """Each row is a batch of its own, unless rows exchange their values."""
    monkeypatch.setattr(importing, "BATCH_BYTES_MAX", 1)
    rng, names, codes = random.Random(seed), {id: str(id) for id in range(5)}, set()
    site.write(names)
    for _ in range(6):
        ids = rng.sample(range(6), rng.randint(3, 6))
        own = [names.get(id, f"new {id}") for id in ids]
        new = dict(zip(ids, rng.sample(own, len(own)), strict=True))
        if rng.random() < 0.5:
            new[rng.choice(ids)] = rng.choice([*names.values()])
        code = int(len(set((names | new).values())) < len(names | new))
        codes.add(code)
        file = saved(Path("new.jsonl"), lines_of(new))
        for words in ("--dry-run",), ():
            said = site.run("import", file, "--force", *words, code=code).stderr
            assert ("would be a duplicate in Ledger.by_name" in said) == bool(code)
        names = names if code else names | new
        assert site.names() == names
    assert codes == {0, 1}


def test_more_rows_exchange_values_than_fit_into_a_transaction(site):
    names = {id: str(id) for id in range(1_001)}
    site.write(names)
    file = saved(Path("new.jsonl"), lines_of({-1: "new"} | {id: str((id + 1) % 1_001) for id in names}))
    assert "exchanges unique values among more" in site.run("import", file, "--force", code=1).stderr
    assert site.names() == names


def test_value_that_is_taken_during_the_import_is_a_conflict(site, monkeypatch):
    async def overtaken(self, progress, write=importing.Import.write):
        await site.objects[0].write({3: "a"})
        await write(self, progress)

    site.write({1: "a", 2: "b"})
    at = site.index()
    site.write({1: None, 2: None})
    monkeypatch.setattr(importing.Import, "write", overtaken)
    assert "would be a duplicate" in site.undo(at, f"--until={site.index()}").stderr
    assert site.names() == {2: "b", 3: "a"}


def test_import_names_the_command_that_deletes_added_rows(site):
    site.write({1: "a"})
    at = site.index()
    site.write({1: "b", 2: "c"})
    assert re.search("added 1 record.*totora undo", site.undo(at, f"--until={site.index()}").stderr)
    assert site.names() == {1: "a", 2: "c"}


def test_import_without_memory_says_so(site, monkeypatch):
    def refuse(*_, **__):
        raise OSError(errno.ENOMEM, "no memory")

    file = saved(Path("large.jsonl"), lines_of({1: "x" * (1 << 18)}))
    monkeypatch.setattr(line_memory.mmap, "mmap", refuse)
    assert "not enough memory" in site.run("import", file, code=1).stderr


def test_expired_key_does_not_return(site):
    prices = site.objects[1]
    prices.put.wait("long", "b", ttl_s=3_600)
    prices.put.wait("short", "a", ttl_s=0.2)
    at = json.loads(site.run("log", "--key=short", "--json").stdout)["index"]
    prices.delete.wait("long")
    eventually_in_thread("it expires", lambda: prices.get.wait("short") is None)
    assert "1 expired" in site.undo(at).stdout
    assert [(each["key"], each["ttl_s"] < 3_599.9) for each in site.records() if "key" in each] == [
        ("long", True)
    ]


def test_export_names_what_only_a_restore_brings_back(site):
    site.objects[4].put.wait("mail", delay_s=3_600)
    site.objects[0].write.using(key="k").wait({})
    (note,) = re.findall(
        r"not exported: (.*); totora restore --at", site.run("export", f"--at={site.index()}").stderr
    )
    assert set(note.split(", ")) >= {"mails", "(timers)", "(keys)", "Ledger.news"}


def test_point_that_is_not_kept_is_refused_with_the_earliest_one(site):
    site.write({1: "a"})
    site.run("export", "past.jsonl", f"--at={site.index()}")
    site.write({1: None})
    earliest, _ = site.snapshot(), site.snapshot()
    site.backup("--history")
    for at in earliest - 1, "2020-01-01T00:00Z":
        for result in (
            site.run("state", f"--at={at}", code=1),
            site.run("export", f"--at={at}", code=1),
            restore(at),
        ):
            assert f"the earliest one is entry {earliest} (20" in result.stderr
    site.run("state", f"--at={earliest}")
    for at in "noon", "9999-01-01", "0", "12:00":
        site.run("export", f"--at={at}", code=2)
    assert "leave out --until" in site.run("import", "past.jsonl", f"--until={earliest}", code=1).stderr
    assert "warning: the log no longer has" in site.run("import", "past.jsonl").stderr
    assert site.names() == {1: "a"}


def test_times_select_the_entries(site):
    def moment():
        """Just after the last entry, with another offset than UTC."""
        site.backup("--force")
        time_s = find_point(Path("now.backup"), None).time_s + 2e-6
        return datetime.fromtimestamp(time_s, timezone(timedelta(hours=-5))).isoformat()

    site.write({1: "a", 2: "b"})
    at = moment()
    site.write({1: None})
    until = moment()
    site.write({2: None})
    assert "deletions may be intended" in site.undo(at, "--dry-run").stderr
    site.undo(at, f"--until={until}")
    assert site.names() == {1: "a"}


def test_restore_gives_the_state_of_each_index(site):
    async def together():
        for each in [site.objects[0].write({id: str(id)}) for id in range(3)]:
            await each

    site.node.wait(together)
    site.snapshot()
    site.objects[0].purge.wait()
    site.backup("--history")
    counts = set()
    for at in range(1, site.index() + 1):
        shown = site.run("state", "--data=now.backup", f"--at={at}").stdout.count("Ledger.accounts[")
        assert restore(at, at).exit_code == 0
        with running(data_dir=str(at)) as restored:
            restored.write({9: "new"})
            assert list(restored.names()) == [*range(shown), 9]
            assert "skipped" in restored.run("state", f"--at={at + 5}", code=1).stderr
        counts.add(shown)
    assert counts == {0, 1, 2, 3}


class Migrated(Names):
    @migration(2)
    def corrupt(self) -> None:
        self.rows[1] = "corrupted"


def second():
    return [Migrated("names")]


def test_bad_migration_is_undone():
    with running(first, "data") as site:
        site.write({1: "a"})
        at = site.index()
    with running(second, "data") as site:
        eventually_in_thread("it has run", lambda: site.names() == {1: "corrupted"})
        site.backup("--history")
        for later in range(at, site.index()):  # Also between the entries of the migration.
            said = site.undo(later, f"--until={site.index()}", "--dry-run").stdout
            assert ("change 1" in said) == ('"a"' in Path("past.jsonl").read_text())
        assert "undoes the migration to version 2" in site.undo(at, f"--until={site.last_index()}").stderr
        assert site.names() == {1: "a"}
    assert restore(at).exit_code == 0
    with running(first, "new") as site:
        assert site.names() == {1: "a"}


class Extended(Names):
    @command(since=2)
    def added(self) -> None: ...


def without_the_migration():
    return [Names("names"), Baseline(2)]


def extended():
    return [Extended("names")]


def deleted_in_version_1():
    """Writes past.jsonl, and returns the option that names the deletion."""
    with running(first, "data") as site:
        site.write({1: "a", 2: "b"})
        site.run("export", "past.jsonl", f"--at={site.index()}")
        site.write({2: "b"})
        return f"--until={site.index()}"


def test_row_that_has_missed_a_migration_is_refused_until_it_is_converted():
    def refused(*words):
        before = site.names()
        assert 'set "version" to 2' in site.run("import", "past.jsonl", *words, code=1).stderr
        assert site.names() == before

    until = deleted_in_version_1()
    with running(capitals, "data") as site:
        eventually_in_thread("it has run", lambda: site.names() == {2: "B"})
        for words in (), (until,), ("--force",), (f"--until={site.index()}",):
            refused(*words)
        site.node.wait(site.node.snapshot)
        site.write({2: "B"})
        site.node.wait(site.node.snapshot)
        refused()
        line = json.loads(Path("past.jsonl").read_text().splitlines()[0])
        site.run("import", saved(Path("converted.jsonl"), [line | {"value": "A", "version": 2}]))
        assert site.names() == {1: "A", 2: "B"}
    with running(without_the_migration) as site:
        site.write({})
        refused()


def test_version_without_a_migration_needs_no_conversion():
    until = deleted_in_version_1()
    with running(extended, "data") as site:
        eventually_in_thread("it is in force", lambda: site.objects[0].program_version == 2)
        site.run("import", "past.jsonl", until)
        assert site.names() == {1: "a", 2: "b"}


def test_import_says_that_the_log_has_no_effects():
    with running(first, execute_on="all") as site:
        site.write({1: "a"})
        at = site.index()
        site.write({})
        assert "leave out --until" in site.undo(at, f"--until={site.index()}", code=1).stderr
        assert "warning: the log lacks" in site.undo(at).stderr
        assert site.names() == {1: "a"}
