"""The log API and the tools of an operator, for a log that has effects."""

import json
import re
import shutil
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, replace

import pytest

from support.ports import free_addresses
from support.waiting import HANG_S, eventually_in_thread
from tests.cli.in_process import invoke
from tests.machinery import probe
from totora import (
    Client,
    ConfigurationError,
    Context,
    Events,
    Node,
    Settings,
    Table,
    Transactional,
    command,
    evolved,
    query,
    state_at,
)
from totora.classes.node.execution import appender
from totora.objects import Queue
from totora.raft.core.batch import Kind
from totora.state.execution import pacing
from totora.state.replica.saving.checkpoints import Checkpoints

pytestmark = pytest.mark.slow

SETTINGS = Settings(request_timeout_s=HANG_S)
HOSTILE = "a\x1b[2J\r\n\x07\x7f\x9b\u202e\u2028z {place}"
OBJECTS = "--objects", f"{__name__}:objects"


@evolved(renamed={"text": "note"})
@dataclass(frozen=True)
class Note:
    text: str


class Board(Transactional):
    notes: Table[tuple[str, int], Note]
    total: int
    posted = Events(Note)

    @command
    def post(self, name: str, note: Note) -> Note:
        self.notes[name, 1] = note
        self.total += 1
        self.posted.emit(note)
        mails.put.direct(note)
        Context(self).after(3_600, self.remove, name)
        return note

    @command
    def remove(self, name: str) -> None:
        if self.notes.pop((name, 1), None) is None:
            raise LookupError(name)
        Context(self).cancel(Context(self).after(1, self.rest))

    @command
    def fill(self, count: int) -> None:
        self.notes.clear()
        self.notes.update({("row", number): Note("a" * 20) for number in range(count)})

    @command
    def rest(self) -> None:
        pass

    @query
    def size(self) -> int:
        return len(self.notes)


mails = Queue(Note, "mails")


def objects():
    return [Board(), Queue(Note, "mails")]


def other_objects():
    return [Board("Other"), Queue(Note, "mails")]


def printed(*words):
    result = invoke(*map(str, words))
    assert result.exit_code == 0, (result.output, result.exception)
    return result.stdout


def options_of(nodes):
    return "--nodes", f"1=127.0.0.1:{nodes[1][1]}", "--timeout", str(HANG_S)


@pytest.fixture(scope="module")
def sources(tmp_path_factory):
    folder, nodes = tmp_path_factory.mktemp("effects"), free_addresses(1)
    board, queue = listed = objects()

    async def together():
        for call in board.rest(), queue.put(Note("own")), board.rest.using(timeout_s=HANG_S)():
            await call

    with ExitStack() as stack:
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(pacing, "PIECE_BYTES", 500)
            node = Node(1, nodes, objects=listed, data_dir=folder / "live", settings=SETTINGS)
            stack.enter_context(node)
        for _ in range(2):
            board.post.using(key="k").wait("ann", Note("first"))
        board.post.wait(HOSTILE, Note(HOSTILE))
        board.remove.wait("ann")
        with pytest.raises(LookupError):
            board.remove.wait(HOSTILE + "?")
        node.wait(together)
        board.fill.wait(50)
        printed("backup", folder / "backup", *options_of(nodes))
        printed("restore", folder / "backup", "--id", "1", "--write", "--data", folder / "data")
        files = {name: ("--data", folder / name) for name in ("backup", "data")}
        yield {"cluster": options_of(nodes), **files}


@pytest.fixture(params=["cluster", "backup", "data"])
def source(request, sources):
    return sources[request.param]


def test_log_shows_the_effects_and_the_outcome_of_each_call(source):
    text = re.sub(r"(?<=event |timer )\d+|20\d\d-\S+Z", "_", printed("log", *source, *OBJECTS))
    lines = [line[16:] for line in text.splitlines()]
    assert lines[0] == 'Board.post(name="ann", note={"text":"first"}) with key "k"'
    assert sorted(lines[1:7]) == [
        '  Board.notes[["ann",1]] = {"text":"first"}',
        "  Board.total = 1",
        '  emitted event _ of Board.posted: {"text":"first"}',
        '  put job 1 into mails: {"text":"first"}',
        '  returned {"text":"first"}',
        '  set timer _ for _: Board.remove(name="ann")',
    ]
    assert lines[7:9] == [lines[0], "  was not executed, because its key was used before"]
    for line in (
        '  deleted Board.notes[["ann",1]]',
        "  cancelled timer _",
        "  changed nothing",
        "  cleared Board.notes",
    ):
        assert line in lines
    assert any(line.startswith("  raised LookupError: a") for line in lines)
    assert lines[-1] == "  and 31 more effects, which --json shows"


def test_json_is_the_same_wherever_the_log_is_begun(source):
    whole = list(map(json.loads, printed("log", *source, *OBJECTS, "--json").splitlines()))
    assert whole[0]["outcome"] == {"result": {"text": "first"}}
    assert {"kind": "write", "object": "Board", "attribute": "total", "value": 1} in whole[0]["effects"]
    assert (whole[4]["outcome"]["error"], whole[4]["effects"]) == ("LookupError", [])
    assert "in remove" in whole[4]["outcome"]["traceback"]
    assert ["effects" in each for each in whole[5:]] == [True, False, True, True]
    assert len(whole[-1]["effects"]) == 51
    for first in range(whole[4]["index"], whole[-1]["index"] + 1):
        lines = printed("log", *source, *OBJECTS, "--json", "--from", first).splitlines()
        assert list(map(json.loads, lines)) == [each for each in whole if each["index"] >= first]


def test_key_selects_the_calls_that_changed_its_row(sources):
    lines = printed("log", *sources["backup"], *OBJECTS, "--key", '["row", 49]').splitlines()
    assert lines[0].endswith("Board.fill(count=50)")
    assert lines[-2].strip().startswith('Board.notes[["row",49]] = ')


@pytest.mark.parametrize("given", [(), OBJECTS, ("--objects", f"{__name__}:other_objects")], ids=len)
@pytest.mark.parametrize("form", [(), ("--json",)], ids=len)
def test_effects_cannot_control_the_terminal(given, form, sources):
    lines = printed("log", *sources["backup"], *given, *form).split("\n")
    assert sum(line.count("[2J") for line in lines) > 5
    assert all(line.isprintable() for line in lines)


def test_state_changes_at_the_entry_of_a_call(sources):
    backup = sources["backup"][1]
    last = json.loads(printed("log", "--data", backup, "--json").splitlines()[-1])["index"]
    sizes = []
    for index in range(last - 8, last + 1):
        state_at(backup, listed := objects(), index)
        sizes.append(listed[0].size.direct())
    assert sizes == [1] * 8 + [50]


def test_state_of_other_objects_is_refused(sources):
    with pytest.raises(ConfigurationError):
        state_at(sources["backup"][1], other_objects())


def test_readers_of_the_log_get_only_the_calls(sources):
    lines = printed("log", *sources["cluster"], "--json").splitlines()
    indexes = [json.loads(line)["index"] for line in lines]

    async def read():
        assert [each.index async for each in client.entries()] == indexes
        watch = client.watch(1)
        assert [(await anext(watch)).index for _ in indexes] == indexes
        assert [each.index for each in await client.index_range(1, indexes[-1])] == indexes
        assert await client.index_range(indexes[-1] - 1, indexes[-1] - 1) == []
        assert await client.read_index() >= indexes[-1]

    with Client(sources["cluster"][1], objects=objects(), settings=SETTINGS) as client:
        client.wait(read)


@contextmanager
def within_effects(data, monkeypatch):
    """A node whose log ends with the first pieces of a command. They continue after `monkeypatch.undo()`."""
    monkeypatch.setattr(pacing, "PIECE_BYTES", 500)
    monkeypatch.setattr(pacing, "STEP_BYTES", 1_000)
    nodes, listed = free_addresses(1), objects()

    async def begin():
        listed[0].fill(500).add_done_callback(lambda done: done.exception())

    with Node(1, nodes, objects=listed, data_dir=data, settings=SETTINGS) as node:
        listed[0].fill.wait(3)
        monkeypatch.setattr(
            appender.Appender, "can_step", property(lambda self: not self.appending.pieces.after)
        )
        raft = probe.raft(node)
        before = raft.commit_index
        node.wait(begin)
        eventually_in_thread("pieces are committed", lambda: raft.commit_index >= before + 2)
        assert raft.log.batches_from(raft.commit_index, 1)[0].kind == Kind.EFFECTS
        yield nodes


@pytest.mark.parametrize("how", ["stop", "crash", "recover"])
def test_log_that_ends_within_effects_opens_without_them(how, tmp_path, monkeypatch):
    with within_effects(tmp_path / "live", monkeypatch) as nodes:
        shutil.copytree(tmp_path / "live", tmp_path / "copy")
    monkeypatch.undo()
    data = tmp_path / ("live" if how == "stop" else "copy")
    if how == "recover":
        printed("recover", "--data", data, "--write")
    assert printed("state", "--data", data, *OBJECTS).count("Board.notes[") == 3
    for size in 3, 4:
        with Node(1, nodes, objects=(listed := objects()), data_dir=data, settings=SETTINGS):
            assert listed[0].size.wait() == size
            listed[0].post.wait("ann", Note("later"))
    assert printed("log", "--data", data, *OBJECTS).count("Board.fill(") == 1


def test_backup_that_begins_within_effects_has_their_call(tmp_path, monkeypatch):
    begin, data = Checkpoints.request, tmp_path / "new"

    def request(*values, **named):
        monkeypatch.undo()
        begin(*values, **named)

    with within_effects(tmp_path / "live", monkeypatch) as nodes:
        monkeypatch.setattr(Checkpoints, "request", request)
        printed("backup", tmp_path / "backup", *options_of(nodes))
    printed("restore", tmp_path / "backup", "--id", "1", "--write", "--data", data)
    with Node(1, nodes, objects=(listed := objects()), data_dir=data, settings=SETTINGS):
        assert listed[0].size.wait() == 500


def test_effects_of_an_entry_are_not_skipped(caplog):
    settings = replace(SETTINGS, skip_entries=tuple(range(1, 20)))
    with Node(1, free_addresses(1), objects=(listed := objects()), settings=settings, data_dir=":memory:"):
        listed[0].fill.wait(3)
        assert listed[0].size.wait() == 3
    assert "although it is in skip_entries" in caplog.text


def test_effects_are_sent_in_datagrams():
    nodes, listed = free_addresses(3), {id: objects() for id in (1, 2, 3)}
    with ExitStack() as stack:
        for id in nodes:
            stack.enter_context(
                Node(
                    id,
                    nodes,
                    objects=listed[id],
                    settings=replace(SETTINGS, transport="udp"),
                    data_dir=":memory:",
                )
            )
        for id, (board, _) in listed.items():
            board.fill.wait(id * 2_000)
            assert [each[0].size.wait() for each in listed.values()] == [id * 2_000] * 3
