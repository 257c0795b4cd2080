"""An export says what it lacks, and which of its lines no import can write."""

import pytest

from support.ports import free_addresses
from support.waiting import HANG_S
from tests.records.shop import Account, Running, running, saved
from totora import Node, Replicated, Settings, Since, Table, Transactional, command
from totora.config import ENTRY_BYTES_MAX
from totora.objects import Counter


class Notes(Transactional):
    texts: Table[str, str]

    @command
    def grow(self, name: str, text: str, times: int) -> None:
        self.texts[name] = text * times


def notes():
    return [Notes()]


@pytest.mark.parametrize(
    ("text", "times", "fits"),
    [
        ("x", ENTRY_BYTES_MAX - 200, True),
        ("x", ENTRY_BYTES_MAX - 100, False),
        ("\u4e2d", ENTRY_BYTES_MAX // 3, False),
        ("\x00", ENTRY_BYTES_MAX // 2, True),
    ],
    ids=["below", "above", "few characters", "long line"],
)
def test_export_warns_exactly_if_the_import_fails(text, times, fits, tmp_path):
    file = tmp_path / "records.jsonl"
    with running(notes) as cluster:
        cluster.objects[0].grow.wait("a", "x", 1)
        cluster.objects[0].grow.wait("b", text, times)
        said = cluster.run("export", file).stderr
    assert ("cannot be imported" in said) == ('(line 2: Notes.texts["b"])' in said) == (not fits)
    with running(notes) as cluster:
        assert fits or "line 2: " in cluster.run("import", file, code=1).stderr
        if not fits:
            file.write_text(file.read_text().splitlines()[0])
        cluster.run("import", file)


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


@pytest.mark.ci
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
