"""Each command that writes a file, with each kind of name: the data arrives there, or nothing changes.

All pipes, links and devices are the test's own, because a wrong command would replace them.
"""

import os
import shutil
import socket
import stat
from contextlib import ExitStack, closing
from pathlib import Path
from threading import Thread

import pytest

from support.ports import free_addresses
from support.waiting import HANG_S
from tests.cli.in_process import InThreads
from tests.machinery.nodes import QUICK
from tests.sqlite.existing import machine_of, totora
from totora import Node
from totora.cli.simulate import runs
from totora.cli.support.destinations import destination
from totora.cli.support.exits import Failed
from totora.cli.support.output_file import output_file
from totora.objects import Dict
from totora.offline.backup_format import MAGIC

PRICES = [Dict(int, "prices")]
RUN = "simulate --replay 1 --seconds 1 --size 1 --faults none --workload kv --rate 10"
SQLITE = b"SQLite format 3"

COMMANDS = {
    "backup": ("backup --nodes {nodes} --force", MAGIC),
    "export records": (f"export --data {{folder}}/records --objects {__name__}:PRICES --force", b"pear"),
    "export records as SQLite": (
        f"export --data {{folder}}/records --objects {__name__}:PRICES --force --sqlite",
        SQLITE,
    ),
    "export tables": ("export --data {folder}/tables --force --sqlite", SQLITE),
    "replay": ("replay {folder}/trace --output", b"<html"),
    "trace": (f"{RUN} --trace", b'"node"'),
    "history": (f"{RUN} --history", b'"key"'),
    "ledger": (
        "simulate --seeds 1 --seconds 1 --size 1 --faults none --workload log --ledger",
        b'"seed"',
    ),
}
"""The words before the name, and a part of the data."""

STREAMS = {"replay", "trace", "history"}
ALL, NONE = set(COMMANDS), set()

ACCEPTED_BY = {
    "new": ALL,
    "./-": ALL,
    "é ?#%\n": ALL,
    "empty": ALL,
    "link": ALL,
    "dangling": ALL,
    "linked-folder/../new": ALL,
    "pipe": STREAMS,
    "linked-pipe": STREAMS,
    "descriptor": STREAMS | {"ledger"},
    "deleted-descriptor": STREAMS | {"ledger"},
    "-": {"export records"},
    "": NONE,
    ".": NONE,
    "folder": NONE,
    "new/": NONE,
    "new/.": NONE,
    "empty/": NONE,
    "empty/new": NONE,
    "missing/new": NONE,
    "missing/../new": NONE,
    "dangling-far": NONE,
    "dangling-slash": NONE,
    "loop": NONE,
    "socket": NONE,
    "x" * 300: NONE,
}


@pytest.fixture(scope="module")
def commands(tmp_path_factory):
    folder, nodes = tmp_path_factory.mktemp("sources"), free_addresses(1)
    listed = "1={}:{}".format(*nodes[1])
    with Node(1, nodes, machine=machine_of("CREATE TABLE t (a)")(), data_dir=folder / "tables") as node:
        node.wait(node.apply, "INSERT INTO t VALUES (1)", timeout_s=HANG_S)
    assert totora(*RUN.split(), "--trace", folder / "trace").exit_code == 0
    prices = Dict(int, "prices")
    with Node(1, nodes, objects=[prices], data_dir=folder / "data", settings=QUICK):
        prices.put.wait("pear", 1)
        assert totora("backup", "--nodes", listed, folder / "records").exit_code == 0
        yield {
            name: [word.format(folder=folder, nodes=listed) for word in words.split()]
            for name, (words, _) in COMMANDS.items()
        }


@pytest.fixture
def names(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(runs, "Workers", InThreads)
    Path("folder/inner").mkdir(parents=True)
    os.mkfifo("pipe")
    with ExitStack() as opened:
        opened.enter_context(closing(socket.socket(socket.AF_UNIX))).bind("socket")
        kept, deleted = (opened.enter_context(open(name, "wb")).fileno() for name in ("kept", "deleted"))
        os.unlink("deleted")
        Path("empty").touch()
        for name, target in {
            "link": "empty",
            "dangling": "folder/new",
            "dangling-far": "missing/new",
            "dangling-slash": "new/",
            "linked-folder": "folder/inner",
            "linked-pipe": "pipe",
            "loop": "loop",
            "descriptor": f"/dev/fd/{kept}",
            "deleted-descriptor": f"/dev/fd/{deleted}",
        }.items():
            os.symlink(target, name)
        yield


def listing():
    found = {each: each.lstat() for each in Path().rglob("*")}
    return {path: (stat.S_IFMT(each.st_mode), each.st_ino, each.st_size) for path, each in found.items()}


def through_pipe(run):
    received = []
    with open(os.open("pipe", os.O_RDONLY | os.O_NONBLOCK), "rb") as reader:
        os.set_blocking(reader.fileno(), True)
        with open("pipe", "wb"):  # Without a writer, the reader would end at once.
            thread = Thread(target=lambda: received.append(reader.read()))
            thread.start()
            result = run()
        thread.join()
    return result, received[0]


@pytest.mark.slow
@pytest.mark.parametrize("name", ACCEPTED_BY, ids=lambda name: ascii(name[:20]))
@pytest.mark.parametrize("command", COMMANDS)
def test_data_arrives_or_nothing_changes(command, name, commands, names):
    before = listing()
    result, piped = through_pipe(lambda: totora(*commands[command], name))
    after = listing()
    if command not in ACCEPTED_BY[name]:
        assert (result.exit_code in (1, 2), result.stdout, piped, after) == (True, "", b"", before)
        return
    assert result.exit_code == 0, result.output
    data = piped if "pipe" in name else result.stdout_bytes if name == "-" else Path(name).read_bytes()
    assert COMMANDS[command][1] in data
    assert {path: after[path][0] for path in before} == {path: each[0] for path, each in before.items()}
    assert len(after) <= len(before) + 1


@pytest.mark.slow
@pytest.mark.parametrize("command", sorted(ALL - STREAMS))
def test_terminal_is_not_replaced(command, commands, names):
    """Nobody can replace a terminal's own name, so this is safe."""
    with ExitStack() as opened:
        _, terminal = (opened.enter_context(open(each, "rb")) for each in os.openpty())
        name = os.ttyname(terminal.fileno())
        assert "is no regular file" in totora(*commands[command], name).stderr
        assert destination(name, "stream") == Path(name)


@pytest.mark.slow
@pytest.mark.parametrize("command", ["export records", "export records as SQLite", "replay"])
@pytest.mark.parametrize("make", [os.link, os.symlink])
def test_input_is_not_overwritten(command, make, commands, names):
    words = commands[command].copy()
    position = next(at for at, word in enumerate(words) if os.path.isabs(word))
    words[position] = shutil.copy(words[position], "input")
    make("input", "alias")
    before = listing()
    for name in ("input", "alias"):
        assert "would change input" in totora(*words, name).stderr
    assert listing() == before


@pytest.mark.slow
def test_two_outputs_need_two_files(commands, names):
    assert "would change new" in totora(*commands["trace"], "new", "--history", "./new").stderr
    assert not Path("new").exists()


def test_file_that_gets_the_messages_is_refused(names):
    saved = os.dup(1)
    try:
        with open("empty", "wb") as file:
            os.dup2(file.fileno(), 1)
        with pytest.raises(Failed, match="also gets what this command prints"):
            destination("link", "stream")
    finally:
        os.dup2(saved, 1)
        os.close(saved)


def test_file_that_appears_meanwhile_stays(names):
    with pytest.raises(Failed, match="exists"), output_file("new", None, may_replace=False):
        Path("new").write_text("of another program")
    assert Path("new").read_text() == "of another program"


@pytest.mark.slow
@pytest.mark.parametrize(
    "name", ["empty", "empty/new", "pipe", "dangling", "loop", "linked-folder", "missing/new"]
)
@pytest.mark.parametrize("command", ["certs", "restore"])
def test_directory_gets_the_files_or_nothing_changes(command, name, commands, names):
    backup = commands["export records"][2]
    words = (
        ["certs", "client", "--dir"]
        if command == "certs"
        else ["restore", backup, "--id=1", "--write", "--data"]
    )
    before, result = listing(), totora(*words, name)
    if name in ("linked-folder", "missing/new"):
        assert (result.exit_code, bool(os.listdir(name))) == (0, True)
    else:
        assert (result.exit_code in (1, 2), listing()) == (True, before)


def test_pipe_is_not_renewed(names):
    assert totora("certs", "client").exit_code == 0
    os.mkfifo("certs/other.pem")
    assert "is no regular file" in totora("certs", "--renew").stderr
