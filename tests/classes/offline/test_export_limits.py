"""An export says what it lacks, and a record of any size can be exported and imported."""

import tracemalloc
from typing import Any

import pytest

from support.ports import free_addresses
from support.waiting import HANG_S
from tests.classes.offline.shop import Account, Running, running, saved
from totora import Node, Replicated, Settings, Since, Table, Transactional, command
from totora.classes.program.records.exports import PIECE_BYTES
from totora.classes.program.records.uploads import Uploads
from totora.cli.classes.records.line_memory import excess_mib
from totora.config import ENTRY_BYTES_MAX
from totora.objects import Counter, Dict

pytestmark = pytest.mark.slow


class Notes(Transactional):
    texts: Table[str, str]
    others: Table[int, Any]

    @command
    def grow(self, name: str, text: str, times: int) -> None:
        self.texts[name] = text * times


def notes():
    return [Notes(), Dict(str, "pages")]


@pytest.mark.parametrize(
    ("text", "times"),
    [
        ("x", ENTRY_BYTES_MAX - 200),
        ("\u4e2d", ENTRY_BYTES_MAX // 3),
        ("\x00", 2 * ENTRY_BYTES_MAX),
        ("[", PIECE_BYTES - 5),
        ("0123456", (17 << 20) // 7),
    ],
    ids=["one entry", "few characters", "long line", "one piece", "more than an answer"],
)
def test_large_record_is_exported_imported_and_edited(text, times, tmp_path):
    file = tmp_path / "records.jsonl"
    with running(notes) as cluster:
        for name in "abc":
            cluster.objects[0].grow.wait(name, text, times if name == "b" else 1)
        cluster.objects[1].put.wait("a", "x" * (ENTRY_BYTES_MAX - 40))
        cluster.run("export", file)
    with running(notes) as cluster:
        cluster.run("import", file)
        records = cluster.records()
        assert [each["value"] for each in records] == [text, text * times, text, "x" * (ENTRY_BYTES_MAX - 40)]
        edited = [each | {"value": each["value"][1:]} for each in records]
        assert "changed 4" in cluster.run("import", saved(file, edited)).stdout
        assert [each["value"] for each in cluster.records()] == [each["value"] for each in edited]
        assert "(records).write_piece(" in cluster.run("log", "--key=b").stdout


def large_line(tmp_path):
    lines = [{"object": "Notes", "attribute": "texts", "key": str(n), "value": "x" * n} for n in (1, 2 << 20)]
    return saved(tmp_path / "records.jsonl", lines)


def test_pieces_are_sent_again_if_the_leader_lacks_them(tmp_path, monkeypatch):
    add, offsets = Uploads.add, []

    def forgetting(self, id, offset, piece):
        if offset and not any(offsets):
            self.clear()
        offsets.append(offset)
        return add(self, id, offset, piece)

    monkeypatch.setattr(Uploads, "add", forgetting)
    with running(notes) as cluster:
        cluster.run("import", large_line(tmp_path))
        assert [len(each["value"]) for each in cluster.records()] == [1, 2 << 20]


def test_large_row_is_refused_first_if_every_node_executes(tmp_path):
    with running(notes, execute_on="all") as cluster:
        assert "line 2: " in cluster.run("import", large_line(tmp_path), code=1).stderr
        assert cluster.records() == []


@pytest.mark.parametrize(
    "item", ["[]", "{}", "0.1", "[[[[0]]]]", f'"{"x" * 100}"', '{"a":0.1}'], ids=range(6)
)
def test_memory_of_a_line_is_estimated_before_it_is_used(item, tmp_path):
    def run(count, *words, code):
        line = f'{{"object":"Notes","attribute":"others","key":{count},"value":[{f"{item}," * count}0]}}'
        (file := tmp_path / "line").write_text(line)
        tracemalloc.start()
        try:
            said = cluster.run("import", file, "--dry-run", *words, code=code).stderr
            return line, said, tracemalloc.get_traced_memory()[1]
        finally:
            tracemalloc.stop()

    with running(notes) as cluster:
        run(1, code=0)
        fixed_bytes = run(1, code=0)[2]
        count = 20_000 // (1 + item.count("[") + item.count("{"))
        # A peak covers the whole process, in which something else may grow during one of the runs.
        line, said, peak_bytes = min((run(count, code=0) for _ in range(2)), key=lambda each: each[2])
        assert peak_bytes - fixed_bytes < excess_mib(line, 0) << 20
        line, said, peak_bytes = run((2 << 20) // (len(item) + 1), "--line-memory=17", code=1)
        assert "give --line-memory" in said
        assert peak_bytes < 6 * len(line)


class Plain(Replicated):
    counts: dict[str, int]

    @command
    def put(self, sku: str) -> None:
        self.counts[sku] = 1


class Converted(Transactional, converted=2):
    counts: Table[str, int]

    @command
    def put(self, sku: str) -> None:
        self.counts[sku] = 1


def first():
    return [Plain("stock"), Counter("visits"), Counter("sales")]


def second():
    return [Converted("stock"), Counter("visits"), Counter("sales"), Since(2, Counter("returns"))]


def some():
    return [Counter("visits")]


def test_export_names_what_is_not_in_force_or_not_among_its_objects(tmp_path):
    nodes, settings = free_addresses(1), Settings(request_timeout_s=HANG_S, hold=True)
    for program in first, second:
        objects = program()
        with Node(1, nodes, objects=objects, data_dir=tmp_path, settings=settings):
            objects[0].put.wait("pear")
            for name, missing in (
                (program.__name__, "stock" if program is first else "returns, stock"),
                ("some", "sales"),
            ):
                words = (
                    "--nodes=1={}:{}".format(*nodes[1]),
                    f"--objects={__name__}:{name}",
                    f"--timeout={HANG_S}",
                )
                assert f"not exported: {missing};" in Running(objects, words).run("export").stderr


def test_import_takes_the_null_fields_that_pandas_adds(tmp_path):
    with running() as cluster:
        ledger, prices, sizes, *_ = cluster.objects
        ledger.open.wait("ann", Account(5))
        prices.put.wait("pear", 0.3)
        sizes.add.wait(1.5)
        columns = dict.fromkeys(("attribute", "key", "ttl_s", "encoded", "exported"))
        lines = [columns | each for each in cluster.records()]
        file = saved(tmp_path / "records.jsonl", lines)
        assert cluster.run("import", file).stdout == f"added 0, changed 0; {len(lines)} unchanged\n"
        for field, message in ("key", "`key` is not valid"), ("valeu", "has no `valeu`"):
            assert message in cluster.run("import", saved(file, [lines[0] | {field: None}]), code=1).stderr
