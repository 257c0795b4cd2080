"""Tests the export file that each release since 0.4.0 has written of its directory with tables."""

import ast
import json
from contextlib import contextmanager

import pytest

from support.ports import free_addresses
from tests.cli.shell import started, totora
from tests.released.release import RELEASES, data, programs

pytestmark = pytest.mark.ci


@pytest.fixture(params=RELEASES[3:])
def lines(request, tmp_path):
    """The lines of export.jsonl. The folder also gets the data, and the module `state` that has written it."""
    data(tmp_path, request.param, "tables", "export")
    writer = ast.parse((programs(tmp_path / "released", request.param) / "write_program.py").read_text())
    (module,) = (each.value.value for each in writer.body if ast.unparse(each).startswith("TABLES ="))
    (tmp_path / "state.py").write_text(module)
    return [json.loads(line) for line in (tmp_path / "export.jsonl").read_text("utf-8").splitlines()]


@contextmanager
def node(folder, name, earlier=None):
    """Run a node. Yields a function that runs a command with it, and returns the objects that it has printed.

    earlier: which side uses the released package, "node" or "client".
    """
    variables = {"TOTORA_NODES": f"1=127.0.0.1:{free_addresses(1)[1][1]}", "PYTHONPATH": str(folder)}

    released = variables | {"PYTHONPATH": f"{folder}/released/src:{folder}"}
    of_node, of_client = (released if earlier == side else variables for side in ("node", "client"))

    def run(*words, stdin=""):
        ended = totora(*words, "--objects=state:service", "--timeout=60", stdin=stdin, **of_client)
        assert ended.code == 0, ended
        return ended.objects

    with started("run", "state:service", "--id=1", "--data", folder / name, **of_node):
        yield run


@pytest.mark.parametrize("earlier", [None, "node", "client"])
def test_file_matches_its_cluster_and_an_edit_causes_no_conflict(earlier, lines, tmp_path):
    with node(tmp_path, "stopped", earlier) as run:
        assert run("export", "-") == lines
        next(line for line in lines if line.get("attribute") == "shelves")["value"]["count"] += 1
        (counts,) = run("import", "-", "--only-edited", "--json", stdin="\n".join(map(json.dumps, lines)))
        assert (counts["change"], counts["not_edited"]) == (1, len(lines) - 1)


def test_file_is_imported_into_a_new_cluster(lines, tmp_path):
    with node(tmp_path, "new") as run:
        run("import", tmp_path / "export.jsonl", "--json")
        unmarked = {"exported": None}
        assert [line | unmarked for line in run("export", "-")] == [line | unmarked for line in lines]
