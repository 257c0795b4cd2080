"""No entrance starts a node on a path with which it would forget its writes, or ignore those that it has."""

import os
from pathlib import Path

import pytest

from support.ports import free_addresses
from tests.machinery.nodes import QUICK
from tests.sqlite.existing import totora
from totora import ConfigurationError, Node, RaftNode

NOWHERE = "1=127.0.0.1:1"
COMMANDS = {
    "node": ("node", "--id", 1, "--nodes", NOWHERE),
    "serve": ("serve", "--id", 1, "--nodes", NOWHERE),
    "run": ("run", "totora.sqlite.default:service", "--id", 1, "--nodes", NOWHERE),
}
REFUSED = {
    None: "--data",
    "": "pass that full path|the path is empty",
    "~": "pass that full path",
    "~/raft": "pass that full path",
    "data/1": "within the data directory",
    "data/nodes/1": "within the data directory",
    "link/1": "within the data directory",
}


@pytest.fixture(autouse=True)
def folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(os, "environ", os.environ.copy())


def values_after(value, data_dir):
    with Node(1, free_addresses(1), entry_type=str, data_dir=data_dir, settings=QUICK) as node:
        node.wait(node.propose, value)
        return [entry.value for entry in node.entries()]


def start(entrance, path):
    if entrance == "Node":
        Node(1, NOWHERE, entry_type=str, data_dir=path)
    elif entrance == "RaftNode":
        RaftNode.start(1, NOWHERE, entry_type=str, data_dir=path)
    else:
        ended = totora(*COMMANDS[entrance], *(() if path is None else ("--data", path)))
        assert ended.exit_code in (1, 2)
        raise ConfigurationError(ended.stderr)


@pytest.mark.parametrize("entrance", ["Node", "RaftNode", *COMMANDS])
def test_each_entrance_refuses_before_it_writes(entrance):
    values_after("a", "data")
    os.symlink("data", "link")
    before = sorted(Path().rglob("*"))
    for path, message in REFUSED.items():
        with pytest.raises(ConfigurationError, match=message):
            start(entrance, path)
    assert sorted(Path().rglob("*")) == before


def test_node_in_memory_leaves_no_file():
    assert values_after("a", ":memory:") == ["a"]
    assert values_after("b", Path(":memory:")) == ["b"]
    assert os.listdir() == []


def test_directory_with_the_name_of_the_memory_is_not_ignored():
    values_after("a", os.path.abspath(":memory:"))
    with pytest.raises(ConfigurationError, match="pass that full path"):
        values_after("b", ":memory:")
    assert values_after("c", os.path.abspath(":memory:")) == ["a", "c"]


def test_inner_directory_that_has_data_still_opens():
    values_after("outer", "data")
    values_after("a", "inner")
    os.rename("inner", "data/1")
    assert values_after("b", "data/1") == ["a", "b"]
    assert values_after("c", "data/.") == ["outer", "c"]


def test_file_of_another_program_is_no_node():
    Path("IDENTITY").write_text("a key for ssh")
    assert values_after("a", "data") == ["a"]
