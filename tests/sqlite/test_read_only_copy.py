"""Other programs read a learner's file, as docs/guide/read-only-copy.md says. They see a committed state, or an error."""

import os
import re
import shutil
import sqlite3
import stat
import subprocess
import tempfile
from contextlib import closing, contextmanager
from itertools import count
from pathlib import Path

import pytest

from support.ports import free_addresses
from support.waiting import HANG_S, eventually_in_thread
from tests.cli.advice.site import Site
from tests.machinery.pages import ROOT
from tests.sqlite.checked_files import Applied, Recorded
from totora import Node, RaftError
from totora.sqlite.disk import hiding
from totora.sqlite.disk.files import DatabaseFile

LEARNER = 3
WORDS = "SELECT group_concat(word) FROM words;"
PAGE = ROOT / "docs/guide/read-only-copy.md"

with_shell = [pytest.mark.slow]
if shutil.which("sqlite3") is None:
    with_shell.append(pytest.mark.lacks("the shell sqlite3"))
both_kinds = pytest.mark.parametrize(
    "kind", [pytest.param(each, marks=with_shell) for each in ("Words", "Applied")]
)


class Shell:
    """The shell `sqlite3`, with one read-only connection."""

    def __init__(self, process):
        self._process = process

    def ask(self, sql=WORDS):
        """Return the output of the statements, or None after an error."""
        self._process.stdin.write(f"{sql}\n.print END\n")
        self._process.stdin.flush()
        output = "".join(iter(self._process.stdout.readline, "END\n")).strip()
        return None if "error" in output.lower() else output


@contextmanager
def shell(file):
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "stderr": subprocess.STDOUT}
    with subprocess.Popen(["sqlite3", "-readonly", file], text=True, **pipes) as process:
        yield Shell(process)


def read(file, **user):
    """Return the words that a new connection sees, or None after an error."""
    ended = subprocess.run(
        ["sqlite3", "-readonly", file, WORDS], capture_output=True, text=True, check=False, **user
    )
    return None if ended.returncode else ended.stdout.strip()


class WithLearner(Site):
    """Two voters and a learner. words: those that were acknowledged."""

    def __init__(self, folder, kind):
        super().__init__(folder, kind, 2)
        self.copy, self.words = self.file(LEARNER), []

    def add(self, word):
        self.write(word, 1, 2)
        self.words.append(word)

    def await_copy(self, **user):
        """Wait until the copy has all words. No reader may see any other words meanwhile."""

        def is_complete():
            seen = read(self.copy, **user)
            assert seen is None or ",".join(self.words).startswith(seen)
            return seen == ",".join(self.words)

        self.until("the copy has all words", is_complete)


@contextmanager
def running(folder, kind):
    site = WithLearner(folder, kind)
    with site.processes:
        site.start(1, 2)
        site.start(LEARNER, options=["--join"])
        site.until("the learner listens", lambda: not isinstance(site.statuses()[LEARNER], RaftError))
        site.add("a")
        site.must("members add {} {}:{} --learner".format(LEARNER, *site.addresses[LEARNER]))
        site.members.append(LEARNER)
        site.await_copy()
        yield site


@both_kinds
@pytest.mark.parametrize("cause", ["another program has written", "the directory was removed"])
def test_reader_never_goes_back_in_time_during_a_rebuild(kind, cause, tmp_path):
    with running(tmp_path, kind) as site, shell(site.copy) as connected:
        for number in range(20):
            site.add(f"w{number}")
        site.await_copy()
        before = ",".join(site.words)
        assert connected.ask(f"BEGIN; {WORDS}") == before
        if cause == "another program has written":
            with closing(sqlite3.connect(site.copy, timeout=HANG_S)) as other:
                other.execute("ANALYZE")
            site.until("the file is set aside", (site.copy.parent / "former/state.sqlite").exists)
        else:
            # Without a majority, the learner can build only a part of its file, and cannot tell that it is a part.
            site.stop(LEARNER, 1)
            shutil.rmtree(site.copy.parent)
            site.start(LEARNER)
            site.until("the learner runs", lambda: not isinstance(site.statuses()[LEARNER], RaftError))
            assert read(site.copy) is None
            site.start(1)
        assert site.until("the new file is shown", lambda: read(site.copy)) == before
        site.add("last")
        site.await_copy()
        assert connected.ask(f"{WORDS} COMMIT;") == before, "the running transaction keeps its state"
        if cause == "another program has written":
            assert connected.ask() is None


@both_kinds
def test_connection_survives_restarts_of_the_learner(kind, tmp_path):
    with running(tmp_path, kind) as site, shell(site.copy) as connected:
        assert connected.ask() == "a"
        for word, stop in ("b", site.stop), ("c", site.processes.kill):
            stop(LEARNER)
            site.add(word)
            site.start(LEARNER)
            site.await_copy()
            assert connected.ask() == ",".join(site.words)


@pytest.mark.parametrize("kind", [pytest.param("Applied", marks=with_shell)])
def test_quarantined_file_is_hidden_until_its_repair(kind, tmp_path):
    with running(tmp_path, kind) as site, shell(site.copy) as connected:
        # A difference in what the learner has replayed would be repaired automatically.
        site.must(f"compare --timeout {HANG_S}")
        assert connected.ask(f"BEGIN; {WORDS}") == "a"
        site.cause(LEARNER, drift="!")
        site.add("b")
        site.settle()
        site.totora("compare")
        site.status_says("differs from a majority")
        site.until("new connections fail", lambda: read(site.copy) is None)
        site.cause(LEARNER)
        site.add("c")
        assert connected.ask(f"{WORDS} COMMIT;") == "a"
        site.until("the open connection fails", lambda: connected.ask() is None)

        site.processes.kill(LEARNER)
        assert stat.S_IMODE(site.copy.stat().st_mode) == 0o600, "no other user can read it after a crash"
        assert read(site.copy).startswith("a,b!"), "the node has kept its rows"
        site.start(LEARNER)
        site.until("the learner runs", lambda: not isinstance(site.statuses()[LEARNER], RaftError))
        assert read(site.copy) is None
        site.must(f"repair --id {LEARNER} --timeout {HANG_S}")
        site.await_copy()


@pytest.mark.parametrize("kind", [pytest.param("Words", marks=with_shell)])
def test_values_of_another_sqlite_are_never_seen(kind, tmp_path):
    def is_verified():
        seen = {connected.ask(), read(site.copy)}
        assert seen <= {None, "a", "a,50"}
        return "a,50" in seen

    with running(tmp_path, kind) as site, shell(site.copy) as connected:
        assert connected.ask() == "a"
        with site.stopped(LEARNER):
            site.cause(LEARNER, minor=54)
        site.settle()
        site.write("minor()", 1, 2)
        site.until("the learner has the leader's value", is_verified)


@pytest.mark.skipif(
    not hasattr(os, "geteuid") or os.geteuid() != 0, reason="only root can act as another user"
)
@pytest.mark.parametrize("kind", [pytest.param("Words", marks=with_shell)])
def test_recipe_lets_another_user_read_but_not_write(kind):
    nobody = {"user": 65_534, "group": 65_534, "extra_groups": []}
    # Another user cannot enter the temporary directories of pytest.
    with tempfile.TemporaryDirectory(dir="/tmp") as folder, running(Path(folder), kind) as site:
        os.chmod(folder, 0o711)
        assert read(site.copy, **nobody) is None
        commands = "\n".join(re.findall(r"^ +(ch(?:grp|mod) .*)", PAGE.read_text(), re.MULTILINE))
        commands = commands.replace("/var/lib/totora/data", str(site.data(LEARNER))).replace(
            "dashboard", "65534"
        )
        subprocess.run(["sh", "-ec", commands], check=True)
        site.add("b")
        site.await_copy(**nobody)
        writing = subprocess.run(
            ["sqlite3", site.copy, "ANALYZE"], capture_output=True, check=False, **nobody
        )
        assert b"readonly" in writing.stderr
        site.stop(LEARNER)
        assert read(site.copy, **nobody) is None
        site.start(LEARNER)

        def can_read():
            command = ["sqlite3", "-readonly", site.copy, WORDS]
            error = subprocess.run(command, capture_output=True, text=True, check=False, **nobody).stderr
            assert not error or any(each in error for each in named), "the page names each error"
            return not error

        named = re.findall(r'"([a-z ]*database[a-z ]*)"', PAGE.read_text())
        eventually_in_thread("the learner has restarted", can_read)


@pytest.mark.parametrize("kind", [pytest.param("Words", marks=with_shell)])
def test_cluster_is_recovered_from_its_learner(kind, tmp_path):
    with running(tmp_path, kind) as site:
        site.stop(1, 2, LEARNER)
        site.members = [LEARNER]
        site.must(f"recover --data {site.data(LEARNER)} --write")
        site.start(LEARNER)
        site.write("b")
        assert site.read(LEARNER) == ["a", "b"]


def test_connection_that_has_not_read_yet_never_mixes_two_files(tmp_path):
    """It has opened the former file, and would open the WAL of the new one."""

    def fill(connection, word):
        connection.executescript(f"CREATE TABLE words (word); INSERT INTO words VALUES ('{word}')")

    file = DatabaseFile(tmp_path)
    with closing(file.connect_writer()) as writer:
        fill(writer, "old")
    with closing(sqlite3.connect(f"{file.path.as_uri()}?mode=ro", uri=True)) as unused:
        with file.replacement() as connection:
            fill(connection, "new")
        file.settle()
        with closing(file.connect_writer()) as writer:
            writer.execute("CREATE TABLE later (word)")
            with pytest.raises(sqlite3.DatabaseError):
                unused.execute(WORDS)
            assert writer.execute(WORDS).fetchall() == [("new",)]


@pytest.mark.skipif(os.name != "posix", reason="only POSIX has these permissions")
@pytest.mark.parametrize("cause", ["first opening", "restore", "discard", "quarantine"])
def test_other_users_cannot_open_a_new_file_before_it_is_locked(cause, tmp_path, monkeypatch):
    """A reader reconnects as soon as the former file fails it, and could never be shut out afterwards."""
    file, modes = tmp_path / "state.sqlite", []

    def lock_byte(descriptor, offset, *, is_exclusive):
        modes.append(stat.S_IMODE(os.fstat(descriptor).st_mode))
        # With a quarantine, the first try meets a connected reader, so that the machine continues with a copy.
        return cause != "quarantine" or len(modes) > 1

    def open_machine():
        machine.open(tmp_path)

    with closing(sqlite3.connect(usual := tmp_path / "usual")) as connection:
        connection.execute("CREATE TABLE words (word)")
    with closing(machine := Applied()):
        hooks = machine.__totora_hooks__()
        if cause != "first opening":
            open_machine()
        monkeypatch.setattr(hiding, "lock_byte", lock_byte)
        {
            "first opening": open_machine,
            "restore": lambda: machine.restore(iter(list(machine.snapshot()))),
            "discard": hooks.discard,
            "quarantine": lambda: hooks.hide_file(True),
        }[cause]()
        assert set(modes) == {0o600}
        assert hooks.visibility() == (True, cause == "quarantine")
        hooks.show_file()
        for suffix in "", "-wal", "-shm":
            assert Path(f"{file}{suffix}").stat().st_mode == usual.stat().st_mode


@pytest.mark.slow
@pytest.mark.parametrize("machine", [Applied, Recorded])
def test_any_reader_that_holds_the_wal_is_a_fault(machine, tmp_path, monkeypatch):
    names = (f"{number} {'x' * 100_000}" for number in count())

    def is_reported_after_a_write():
        node.wait(state.add if machine is Recorded else node.apply, next(names))
        return "a reader holds" in str(node.status().faults)

    monkeypatch.setattr("totora.sqlite.store.WAL_BYTES_MAX", 1 << 20)
    monkeypatch.setattr("totora.sqlite.store.HELD_WAL_BYTES", 1 << 20)
    monkeypatch.setattr("totora.sqlite.disk.copier.STEP_PAGES", 64)
    with Node(1, free_addresses(1), machine=(state := machine()), data_dir=tmp_path) as node:
        assert not is_reported_after_a_write()
        with closing(sqlite3.connect(f"{state.file.as_uri()}?mode=ro", uri=True)) as reader:
            reader.executescript("BEGIN; SELECT * FROM items")
            eventually_in_thread("it is reported", is_reported_after_a_write, every_s=0.2)
        eventually_in_thread("the report ends", lambda: "a reader holds" not in str(node.status().faults))
