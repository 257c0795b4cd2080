"""No file and no message has the arguments of a SQLite method, whatever becomes of its call."""

import json
import logging
import shutil
import subprocess
import sys
from functools import partial
from pathlib import Path
from typing import Literal

import msgspec
import pytest

from support.ports import free_addresses
from support.processes import Processes
from support.waiting import HANG_S, eventually_in_thread
from tests.cli.in_process import invoke
from tests.cli.shell import TOTORA, environment
from totora import Client, CommandInterrupted, EntryTooLarge, InvalidRequest, KeyReused, Settings
from totora.raft.wire.object_entries import KeyedCall
from totora.raft.wire.recorded import name_if_without_arguments, without_arguments
from totora.schema.matching import without_values

SECRET, STORED = "my-secret-word", "my-stored-word"

STORE = """
import os, sys, time
from dataclasses import dataclass
from typing import Literal
from totora import Service, Settings, SqliteMachine, command, query

@dataclass
class Form:
    password: str

    def __post_init__(self):
        if self.password.startswith("undecodable") and "IS_NODE" in os.environ:
            int(self.password)

class Users(SqliteMachine):
    tables = "CREATE TABLE logins (name UNIQUE, length)"

    @command
    def login(self, how: str, password: str) -> None:
        name = {"twice": "plain", "large": "x" * (8 << 20)}.get(how, how)
        self.db.execute("INSERT INTO logins VALUES (?, ?)", (name, len(password)))
        if how == "wrong":
            raise PermissionError(how)
        if how == "exit":
            sys.exit(1)
        if how == "slow":
            time.sleep(3600)
        if how == "crash" and not os.path.exists("crashed"):
            open("crashed", "w").close()
            os._exit(1)

    @command
    def send(self, *, forms: list[Form]) -> None:
        pass

    @command
    def choose(self, word: Literal["public"]) -> None:
        pass

    @query
    def check(self, password: str) -> bool:
        raise PermissionError("wrong")

users = Users()
service = Service(machine=users, settings=Settings(command_timeout_s=3))
"""

OTHER_RELEASE = (
    STORE.replace("def login", "def enter")
    .replace('Literal["public"]', f'Literal["public", "{SECRET}"]')
    .replace("forms: list[Form]", "forms: list[Form], password: str = ''")
)


def release(name, source, monkeypatch):
    module = type(sys)(name)
    monkeypatch.setitem(sys.modules, name, module)
    exec(source, vars(module))  # noqa: S102 - the nodes import the same text from a file.
    return module


def make_calls(store, users):
    """Make each kind of call that does not end the leader, with and without a key."""
    users.login.wait("plain", SECRET)
    users.login.wait(STORED, password=SECRET)
    users.send.wait(forms=[store.Form(SECRET)])
    for _ in range(2):
        users.login.using(key="used").wait("keyed", SECRET)
    with pytest.raises(KeyReused):
        users.login.using(key="used").wait("keyed", f"another {SECRET}")
    failures = {
        "wrong": PermissionError,
        "twice": Exception,
        "large": EntryTooLarge,
        "exit": CommandInterrupted,
    }
    for how, error in failures.items():
        for login in users.login, users.login.using(key=how):
            with pytest.raises(error, match="UNIQUE" if how == "twice" else None):
                login.wait(how, SECRET)
    with pytest.raises(CommandInterrupted):
        users.login.wait("slow", SECRET)
    with pytest.raises(InvalidRequest, match="cannot decode"):
        users.send.wait(forms=[store.Form(f"undecodable {SECRET}")])
    with pytest.raises(PermissionError):
        users.check.wait(SECRET)


def make_refused_calls(users):
    for options in {}, {"key": "refused"}:
        with pytest.raises(InvalidRequest):
            users.enter.using(**options).wait("unknown", SECRET)
        with pytest.raises(InvalidRequest):
            users.choose.using(**options).wait(SECRET)
        with pytest.raises(InvalidRequest):
            users.send.using(**options).wait(forms=[], password=SECRET)


@pytest.mark.slow
def test_arguments_are_in_no_file_and_no_message(tmp_path, monkeypatch, caplog):
    def totora(*words):
        ended = invoke(*map(str, words), f"--nodes={listed}", f"--timeout={HANG_S}")
        assert ended.exit_code == 0, ended.output
        return ended.output

    def start(id):
        nodes.start(id, [*TOTORA, "run", "store:service", f"--nodes={listed}", f"--id={id}", f"--data={id}"])

    def client(users, *ids):
        return Client(
            {id: addresses[id] for id in ids}, machine=users, settings=Settings(request_timeout_s=HANG_S)
        )

    caplog.set_level(logging.DEBUG)
    monkeypatch.setattr(sys, "path", sys.path[:])
    (tmp_path / "store.py").write_text(STORE)
    store, other = release("store", STORE, monkeypatch), release("other", OTHER_RELEASE, monkeypatch)
    addresses = free_addresses(3)
    listed = ",".join(f"{id}={host}:{port}" for id, (host, port) in addresses.items())
    spawn = partial(subprocess.Popen, cwd=tmp_path, env=environment(IS_NODE="1"))
    with Processes(tmp_path, spawn) as nodes:
        for id in addresses:
            start(id)
        with client(users := store.Users(), *addresses):
            make_calls(store, users)
        with client(users := other.Users(), *addresses):
            make_refused_calls(users)
        printed = totora("call", "--objects=store:service", "login", "command line", SECRET)
        for id in addresses:  # Two of them are followers.
            program = f"from store import users; users.login.wait('at {id}', '{SECRET}')"
            variables = environment(TOTORA_NODES="{}={}:{}".format(id, *addresses[id]))
            subprocess.run([sys.executable, "-c", program], cwd=tmp_path, env=variables, check=True)
        with client(users := store.Users(), *addresses) as reader:
            users.login.wait("crash", SECRET)
            names = {entry.value for entry in reader.entries()}
        assert {"Users.login", "Users.send"} <= names
        (crashed,) = eventually_in_thread(
            "the leader has ended",
            lambda: [id for id, each in nodes.running.items() if each.poll() is not None],
        )
        after_crash = {path: path.read_bytes() for path in tmp_path.rglob("*") if path.is_file()}
        start(crashed)
        totora("backup", "--history", tmp_path / "with-log.backup")
        log = totora("log")
        assert 'Users.login(...) with key "used"' in log
        assert [
            each["call"]["command"]
            for each in map(json.loads, totora("log", "--json", f"--key={STORED}").splitlines())
        ] == ["login"]
        printed += log + totora("log", "--json", "--objects=store:service") + totora("status", "--json")
        totora("snapshot")
        totora("backup", tmp_path / "night.backup")
    at_end = {path: path.read_bytes() for path in tmp_path.rglob("*") if path.is_file()}
    texts = {Path("output"): printed.encode(), Path("messages of clients"): caplog.text.encode()}

    def places(word):
        return {
            path.name
            for files in (after_crash, at_end, texts)
            for path in files
            if word.encode() in files[path]
        }

    assert places(SECRET) == set()
    assert {"with-log.backup", "night.backup", "output"} <= places(STORED), (
        "the search finds what SQL has stored"
    )


def test_logged_call_keeps_its_key_but_not_the_digest_of_its_arguments():
    call = msgspec.msgpack.encode(("Users.login", SECRET))
    logged = without_arguments(msgspec.msgpack.encode(KeyedCall("key", b"digest", call)))
    assert msgspec.msgpack.decode(logged, type=KeyedCall) == KeyedCall("key", b"", without_arguments(call))
    assert (name_if_without_arguments(logged), name_if_without_arguments(call)) == ("Users.login", None)


@pytest.mark.parametrize("value", [SECRET, f"it's {SECRET}", f'"\n{SECRET}', 4711])
def test_error_of_a_decoder_keeps_the_place_but_not_the_value(value):
    hint = list[Literal["public" if isinstance(value, str) else 1]]
    with pytest.raises(msgspec.ValidationError) as raised:
        msgspec.convert([value], hint)
    assert without_values(raised.value) == "Invalid enum value ... - at `$[0]`"


@pytest.mark.slow
def test_replacing_each_node_removes_what_only_old_entries_have(tmp_path):
    """The changelog advises this for the arguments that earlier releases have logged. A literal stands in for them."""

    def totora(*words):
        ended = invoke(*map(str, words), f"--nodes={listed}", f"--timeout={HANG_S}")
        assert ended.exit_code == 0, ended.output

    def start(id, *options):
        service = "totora.sqlite.default:service"
        nodes.start(
            id, [*TOTORA, "run", service, f"--nodes={listed}", f"--id={id}", f"--data={id}", *options]
        )

    def places():
        files = (each for each in tmp_path.rglob("*") if each.is_file())
        return {each.parent.name for each in files if SECRET.encode() in each.read_bytes()}

    addresses = free_addresses(3)
    listed = ",".join(f"{id}={host}:{port}" for id, (host, port) in addresses.items())
    with Processes(tmp_path, partial(subprocess.Popen, cwd=tmp_path, env=environment())) as nodes:
        for id in addresses:
            start(id)
        totora("sql", "--write", f"CREATE TABLE t (a); INSERT INTO t VALUES (length('{SECRET}'))")
        totora("compare")
        for id in addresses:
            totora("snapshot", f"--id={id}")
        assert places() == {"1", "2", "3"}
        for id, (host, port) in addresses.items():
            nodes.running[id].terminate()
            nodes.running[id].wait(HANG_S)
            # These are the steps of `replace.sh`.
            totora("members", "remove", id)
            for other in addresses.keys() - {id}:
                totora("snapshot", f"--id={other}")
            shutil.rmtree(tmp_path / str(id))
            start(id, "--join")
            totora("members", "add", id, f"{host}:{port}")
        totora("backup", "--history", tmp_path / "new.backup")
    assert places() == set()
