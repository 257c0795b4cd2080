"""Tests `totora backup` and `totora restore`: a running cluster is copied, and a new cluster starts from the copy."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from support.ports import free_addresses
from support.waiting import eventually_in_thread
from tests.cli.damage import corrupt
from tests.cli.shell import Cluster, running_cluster, started, totora
from totora import Node, Settings
from totora.cli.support.text import NEW_NUMBERS

pytestmark = pytest.mark.slow


def values(*words: str | Path) -> list[str]:
    return [entry["value"] for entry in totora("log", *words, "--json").objects]


def test_restore_starts_new_cluster(tmp_path: Path) -> None:
    """Without --write, the command only prints what it would do.

    The old cluster keeps running, and the new one does not affect it.
    """
    file, data = tmp_path / "copy", tmp_path / "restored"
    with running_cluster(tmp_path) as cluster:
        assert cluster("append", stdin="one\ntwo\nthree").code == 0
        taken = cluster("backup", file)
        assert (taken.code, taken.err) == (0, "")
        first, second, third = taken.lines
        assert first.startswith(f"{file} contains everything committed up to entry ")
        assert ", copied from node " in second
        assert third == f"3 entries from the first on: {file.stat().st_size:,} bytes, all checksums match"
        assert totora("backup", "--verify", file).lines == taken.lines
        (report,) = totora("backup", "--verify", file, "--json").objects
        assert (report["entries"], report["snapshot_index"], report["first_index"]) == (3, 0, 1)

        dry = totora("restore", file, "--data", data, "--id", "1")
        assert (dry.code, dry.err) == (0, "nothing was changed: give --write to do it\n")
        assert dry.lines[:3] == taken.lines
        host, port = cluster.addresses[1]
        assert dry.lines[3:] == [
            f"node 1 at {host}:{port} becomes the only member of a new cluster with all of it, in {data}",
            NEW_NUMBERS,
        ]
        assert not data.exists()

        addresses = free_addresses(2)
        (host, port), (new_host, new_port) = addresses.values()
        alone, joined = f"1={host}:{port}", f"2={new_host}:{new_port}"
        done = totora("restore", file, "--data", data, "--id", "1", "--address", f"{host}:{port}", "--write")
        assert (done.code, done.err) == (0, "")
        assert done.lines[-1].startswith("done: start node 1;")
        assert "--initial-cluster-state existing" in done.lines[-1]
        assert totora("verify", "--data", data).code == 0
        with (
            started("node", "--id", "1", "--nodes", alone, "--data", data),
            started("node", "--id", "2", "--join", "--nodes", joined, "--data", tmp_path / "joined"),
        ):
            assert totora("append", "--nodes", alone, stdin="four").code == 0
            added = totora("members", "add", "--nodes", alone, "2", f"{new_host}:{new_port}")
            assert added.code == 0, added
            assert "if node 1 was started with a list of only itself, give it the whole list" in added.err
            assert values("--nodes", joined) == ["one", "two", "three", "four"]
        assert values("--nodes", cluster.node_list) == ["one", "two", "three"]


def test_overwrite_is_opt_in(tmp_path: Path) -> None:
    """If the new backup fails, the old file stays. --id selects the node."""
    file = tmp_path / "copy"
    with running_cluster(tmp_path) as cluster:
        assert cluster("append", stdin="one").code == 0
        assert cluster("backup", file).code == 0
        before = file.read_bytes()
        ended = cluster("backup", file)
        assert ended.failed() == f"totora backup: {file} exists: give --force to replace it"
        for words in (("backup",), ("backup", "--force")):
            ended = cluster(*words, tmp_path)
            assert (
                ended.failed() == f"totora backup: {tmp_path} is a directory: give the name of a file in it"
            )
        (report,) = cluster("backup", "--force", "--id", "3", "--json", file).objects
        assert (report["node"], report["entries"]) == (3, 1)
        assert file.read_bytes() != before
    ended = totora("backup", "--nodes", cluster.node_list, "--force", "--timeout", "1", file)
    assert "no node answers" in ended.failed()
    assert [path.name for path in tmp_path.glob("copy*")] == ["copy"]


def test_corrupt_backup_is_not_restored(tmp_path: Path) -> None:
    """This covers a damaged batch and a truncated file, for `backup --verify` and for `restore`."""
    file, data = tmp_path / "copy", tmp_path / "restored"
    cluster = Cluster(tmp_path, 1)
    try:
        cluster.start(1)
        cluster.leader()
        assert cluster("append", stdin="x" * 5_000).code == 0
        assert cluster("backup", file).code == 0
    finally:
        cluster.abandon()
    whole = file.read_bytes()
    corrupt(file, 3_000)
    for words in (("backup", "--verify", file), ("restore", file, "--data", data, "--id", "1", "--write")):
        error = totora(*words).failed()
        assert f": {file} at offset " in error
        assert error.endswith("the batch is damaged: take another backup, or copy the file again")
    file.write_bytes(whole[:-100])
    assert "cut off" in totora("restore", file, "--data", data, "--id", "1", "--write").failed()
    assert not data.exists()


def test_invalid_arguments(tmp_path: Path) -> None:
    file = tmp_path / "copy"
    assert totora("backup", "--verify", file).failed().startswith(f"totora backup: {file} is not a file: ")
    ended = totora("restore", file, "--data", tmp_path / "x", "--id", "1")
    assert ended.failed().startswith(f"totora restore: {file} is not a file: ")
    file.write_bytes(b"something else" * 100)
    assert "not a backup of a totora cluster" in totora("backup", "--verify", file).failed()
    nowhere = tmp_path / "nowhere" / "copy"
    ended = totora("backup", "--nodes", "1=127.0.0.1:1", nowhere)
    assert ended.failed() == f"totora backup: {nowhere.parent} is not a directory"
    for words, expected in (
        (("backup", file), "Missing option '--nodes'"),
        (("backup", "--verify", "--force", file), "--verify only reads FILE"),
        (("backup", "--nodes", "1=127.0.0.1:1", "--id", "2", file), "2 is not in --nodes"),
        (("restore", file, "--id", "1"), "Missing option '--data'"),
        (("restore", file, "--data", "x", "--id", "1", "--address", "here"), "is not host:port"),
    ):
        ended = totora(*words)
        assert (ended.code, expected in ended.err) == (2, True), ended


def test_nonempty_directory_is_untouched(tmp_path: Path) -> None:
    """A node that is not in the backup needs --address."""
    file = tmp_path / "copy"
    with running_cluster(tmp_path, 1) as cluster:
        assert cluster("append", stdin="one").code == 0
        assert cluster("backup", file).code == 0
    data = cluster.data_dir(1)
    before = sorted(data.iterdir())
    ended = totora("restore", file, "--data", data, "--id", "1", "--write")
    assert ended.failed().startswith(f"totora restore: {data} is not empty: give another directory. ")
    assert sorted(data.iterdir()) == before
    ended = totora("restore", file, "--data", tmp_path / "new", "--id", "5", "--write")
    assert ended.failed() == (
        f"totora restore: {file} knows the members 1, and not node 5: give its address too"
    )
    assert not (tmp_path / "new").exists()


class Forgetful:
    """A state machine whose snapshot has no parts, like that of a log."""

    def apply(self, command: str) -> None: ...

    def query(self, query: None) -> None: ...

    def snapshot(self) -> list[bytes]:
        return []

    def restore(self, parts: Iterator[bytes]) -> None: ...


@pytest.mark.parametrize("kind", ["log", "trimmed log", "machine"])
def test_backup_says_if_its_first_entries_are_gone(kind: str, tmp_path: Path) -> None:
    file, nodes = tmp_path / "copy", free_addresses(1)
    settings = Settings(
        snapshot_bytes=64 << 10, segment_bytes=64 << 10, keep_until_trimmed=kind == "trimmed log"
    )
    machine = Forgetful() if kind == "machine" else None
    with Node(1, nodes, entry_type=str, machine=machine, data_dir=tmp_path / "1", settings=settings) as node:
        indexes = [node.wait(node.append, ["x" * 1_000] * 20)[0].index for _ in range(30)]
        if kind == "trimmed log":
            node.wait(node.trim, indexes[10])
        eventually_in_thread("the log is compacted", lambda: node.wait(node.status).first_index > 1)
        taken = totora("backup", file, "--nodes", "1={}:{}".format(*nodes[1]))
    (report,) = totora("backup", "--verify", file, "--json").objects
    first = report["first_index"]
    assert 1 < first <= (indexes[10] if kind == "trimmed log" else report["index"] + 1)
    restored = totora("restore", file, "--data", tmp_path / "restored", "--id", "1")
    for lines in taken.lines, restored.lines:
        if kind == "machine":
            assert lines[0].startswith(f"{file} contains everything committed up to entry ")
        else:
            assert lines[0].startswith(f"{file} contains the log from entry {first} up to entry ")
            assert lines[2].startswith(f"the entries before {first} are gone, which leaves ")
