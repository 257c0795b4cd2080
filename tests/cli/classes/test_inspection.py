"""`totora state` and `totora log` decode and select the same data on a running cluster, a backup and a directory."""

import asyncio
import base64
import json
import tempfile
from dataclasses import dataclass
from datetime import UTC, datetime

import msgspec
import pytest

from support.ports import free_addresses
from support.waiting import HANG_S, eventually_in_thread, run
from tests.cli.in_process import invoke
from tests.cli.shell import totora
from totora import Context, Events, Node, Replicated, Settings, Table, Transactional, command, evolved
from totora.objects import Dict, Queue, Set

pytestmark = pytest.mark.slow

HOSTILE = "a\x1b[2J\r\n\x07\x7f\x9b\u202e\u2028z"
OBJECTS = "--objects", f"{__name__}:objects"


@evolved(renamed={"text": "note"})
@dataclass(frozen=True)
class Note:
    text: str


class Ledger(Transactional):
    accounts: Table[tuple[str, int], Note]
    total: int
    changes = Events(Note)

    @command
    def book(self, name: str, note: Note) -> Note:
        self.accounts[name, 1] = note
        self.total += 1
        self.changes.emit(note)
        Context(self).after(3_600, self.remind, Note(f"timer of {name}"))
        return note

    @command
    def remind(self, note: Note) -> None:
        raise KeyError(note.text)

    @command
    def soon(self) -> None:
        Context(self).after(0, self.count)

    @command
    def count(self) -> None:
        self.total += 100


class Plain(Replicated):
    seats: dict[Note, int]
    tags: set[int]

    @command
    def fill(self, seats: dict[tuple[int, int], int]) -> None:
        self.seats[Note("A1")] = len(seats)
        self.tags |= {7, 8}


def objects():
    return [Ledger(), Plain(), Dict(Note, "flags"), Set(Note, "tags"), Queue(Note, "mails")]


@pytest.fixture(scope="module")
def sources(tmp_path_factory):
    """The options for a cluster that keeps running, its backup, and a directory that was restored from that."""
    folder, nodes = tmp_path_factory.mktemp("inspection"), free_addresses(1)
    ledger, plain, flags, tags, mails = listed = objects()
    live = "--nodes", f"1=127.0.0.1:{nodes[1][1]}", "--timeout", str(HANG_S)
    with Node(
        1, nodes, objects=listed, data_dir=folder / "live", settings=Settings(request_timeout_s=HANG_S)
    ):
        ledger.book.using(key="request-1").wait("ann", Note("first"))
        ledger.book.using(key=HOSTILE).wait(HOSTILE, Note(HOSTILE))
        with pytest.raises(KeyError):
            ledger.remind.using(key="request-2").wait(Note("failed"))
        plain.fill.wait({(1, 2): 3})
        flags.put.wait("colour", Note("red"))
        flags.put.wait(HOSTILE, Note(HOSTILE))
        tags.add.wait(Note("new"))
        mails.put.wait(Note("welcome"))
        mails.put.wait(Note("later"), delay_s=3_600)
        ledger.soon.wait()
        eventually_in_thread("the timer runs", lambda: "by timer" in invoke("log", *live, *OBJECTS).stdout)
        assert invoke("backup", str(folder / "backup"), *live).exit_code == 0
        assert (
            invoke(
                "restore", str(folder / "backup"), "--id", "1", "--write", "--data", str(folder / "data")
            ).exit_code
            == 0
        )
        yield {
            "cluster": live,
            "backup": ("--data", str(folder / "backup")),
            "directory": ("--data", str(folder / "data")),
        }


@pytest.fixture(params=["cluster", "backup", "directory"])
def source(request, sources):
    return sources[request.param]


def printed(*words):
    result = invoke(*words)
    assert result.exit_code == 0, (result.output, result.exception)
    return result.stdout


def test_state_is_decoded(source):
    found = json.loads(printed("state", *source, *OBJECTS, "--json"))["decoded"]
    assert list(found)[:2] == ["Ledger", "Plain"]
    assert found["Ledger"]["accounts"]['["ann",1]'] == {"text": "first"}
    assert found["Ledger"]["total"] == 102
    assert list(found["Ledger"]["changes"].values()) == [{"text": "first"}, {"text": HOSTILE}]
    assert found["Plain"] == {"seats": {"$pairs": [[{"text": "A1"}, 1]]}, "tags": [7, 8]}
    assert found["flags"]["items"]["colour"]["value"] == {"text": "red"}
    assert found["tags"]["members"] == [{"text": "new"}]
    assert [job["value"]["text"] for job in found["mails"]["jobs"].values()] == ["welcome", "later"]
    id, timer = next(iter(found["(timers)"]["calls"].items()))
    assert timer == {"object": "Ledger", "command": "remind", "arguments": {"note": {"text": "timer of ann"}}}
    assert datetime.fromisoformat(found["(timers)"]["dues"][id]) > datetime.now(UTC)
    assert found["(keys)"]["outcomes"]["request-1"] == {"result": {"text": "first"}}
    assert found["(keys)"]["outcomes"]["request-2"]["error"] == "KeyError"


def test_calls_are_decoded(source):
    calls = [line.split(maxsplit=2)[2] for line in printed("log", *source, *OBJECTS).splitlines()]
    assert calls[0] == 'Ledger.book(name="ann", note={"text":"first"}) with key "request-1"'
    for start in (
        'Plain.fill(seats={"$pairs":[[[1,2],3]]})',
        'flags.put(key="colour", value={"text":"red"}',
        'tags.add(member={"text":"new"})',
        'mails.put(value={"text":"welcome"})',
        'mails.(delays).put(value={"text":"later"}',
        "Ledger.count(...) by timer ",
    ):
        assert any(call.startswith(start) for call in calls), start


def test_calls_with_a_key_are_readable_without_objects(source):
    (line,) = printed("log", *source, "--key", "request-1").splitlines()
    assert line.endswith('Ledger.book("ann", {"note":"first"}) with key "request-1"')


def test_earlier_fields_of_json_keep_the_stored_form(source):
    stored = json.loads(printed("state", *source, *OBJECTS, "--json"))["objects"]
    assert msgspec.msgpack.decode(base64.b64decode(stored["flags"]["items"]["colour"][1])) == {"note": "red"}
    entry = json.loads(printed("log", *source, *OBJECTS, "--json").splitlines()[0])
    assert entry["value"][:2] == ["(keys).once", "request-1"]
    assert entry["call"]["key"] == "request-1"


@pytest.mark.parametrize("words", [("state", *OBJECTS), ("log", *OBJECTS), ("log",)], ids=len)
@pytest.mark.parametrize("form", [(), ("--json",)], ids=len)
@pytest.mark.parametrize("selection", [(), ("--key", HOSTILE)], ids=len)
def test_data_cannot_control_the_terminal(words, form, selection, sources):
    lines = printed(*words, *form, *selection, *sources["backup"]).split("\n")
    assert any("[2J" in line for line in lines)
    assert all(line.isprintable() and not line.startswith(("z", "\\u0007")) for line in lines)


@pytest.mark.parametrize(
    ("selection", "expected"),
    [
        (("--object", "Ledger", "--attribute", "total"), ["Ledger.total = 102"]),
        (("--key", '["ann", 1]'), ['Ledger.accounts[["ann",1]] = {"text":"first"}']),
        (("--key", '{"text": "A1"}'), ['Plain.seats[{"text":"A1"}] = 1']),
        (("--key", '{"text": "new"}'), ['tags.members = [{"text":"new"}]']),
        (("--object", "Plain", "--key", "8"), ["Plain.tags = [8]"]),
        (
            ("--attribute", "jobs", "--key", "1"),
            ['mails.jobs[1] = {"id":1,"value":{"text":"welcome"},"deliveries":0}'],
        ),
        (
            ("--attribute", "outcomes", "--key", "request-1"),
            ['(keys).outcomes["request-1"] = {"result":{"text":"first"}}'],
        ),
    ],
)
def test_state_is_selected(selection, expected, sources):
    words = "state", *sources["backup"], *OBJECTS, *selection
    assert printed(*words).splitlines()[1:] == expected
    found = json.loads(printed(*words, "--json"))
    assert [list(map(len, found[form].values())) for form in ("objects", "decoded")] == [[1], [1]]


@pytest.mark.parametrize(
    ("selection", "commands"),
    [
        (("--object", "mails"), ["put", "put"]),
        (("--object", "Ledger", "--command", "remind", "--command", "count"), ["remind", "count"]),
        (("--key", "ann"), ["book"]),
        (("--key", "colour", "--object", "Ledger"), []),
    ],
)
def test_calls_are_selected(selection, commands, sources):
    lines = printed("log", *sources["backup"], *OBJECTS, *selection, "--json").splitlines()
    assert [json.loads(line)["call"]["command"] for line in lines] == commands


@pytest.mark.parametrize(
    ("words", "code", "message"),
    [
        (("state", "--object", "ledger"), 2, "give 'Ledger'"),
        (("state", "--object", "Ledger", "--attribute", "acounts"), 2, "give 'accounts'"),
        (("state", "--key", "bob"), 1, "nothing has the key 'bob'"),
        (("log", "--command", "boook"), 2, "give 'book'"),
        (("log", "--follow"), 2, "leave out --to and --data"),
    ],
)
def test_wrong_selection_is_refused(words, code, message, sources):
    result = invoke(*words, *sources["backup"], *OBJECTS)
    assert (result.exit_code, message in result.output) == (code, True), result.output


def with_other_values():
    return [Dict(int, "flags") if index == 2 else each for index, each in enumerate(objects())]


def test_value_of_another_type_is_marked(sources):
    line = printed("log", *sources["backup"], "--objects", f"{__name__}:with_other_values", "--key", "colour")
    assert '"$error":"Expected `int`' in line


def test_copy_of_the_cluster_is_removed(sources, tmp_path, monkeypatch):
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path))
    printed("state", *sources["cluster"], *OBJECTS)
    assert invoke("state", *sources["cluster"], *OBJECTS, "--at", "999").exit_code == 1
    assert not list(tmp_path.iterdir())


def test_log_of_text_has_no_calls(tmp_path):
    nodes = free_addresses(1)
    options = "--nodes", f"1=127.0.0.1:{nodes[1][1]}", "--timeout", str(HANG_S)

    async def scenario():
        async with Node(
            1, nodes, entry_type=str, data_dir=tmp_path, settings=Settings(request_timeout_s=HANG_S)
        ) as node:
            await node.propose("a")
            return await asyncio.to_thread(totora, "log", *options, "--key", "a")

    assert "this log has no calls" in run(scenario()).failed()
    assert "this log has no calls" in invoke("log", "--data", str(tmp_path), "--key", "a").output
