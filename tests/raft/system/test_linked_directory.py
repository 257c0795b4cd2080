"""A node follows the symbolic links to its data directory once, at its start."""

import pytest

from support.ports import free_addresses
from support.waiting import run
from tests.sqlite.words import Words
from totora import ConfigurationError, Node


@pytest.mark.slow
@pytest.mark.parametrize("path", ["link", "link/new/data"])
def test_node_outlives_the_link_to_its_directory(tmp_path, path):
    (tmp_path / "volume").mkdir()
    (tmp_path / "link").symlink_to("volume")
    nodes = free_addresses(1)

    async def scenario():
        async with Node(1, nodes, machine=(machine := Words()), data_dir=tmp_path / path) as node:
            (tmp_path / "link").unlink()
            await machine.add("'a'")
            await node.snapshot()
        moved = tmp_path / path.replace("link", "volume")
        async with Node(1, nodes, machine=(machine := Words()), data_dir=moved):
            assert await machine.all() == ["a"]

    run(scenario())


@pytest.mark.parametrize(
    "path", ["dangling", "dangling/new/data", "chain/data", "here/dangling/data", "loop"]
)
def test_dangling_link_is_refused_and_nothing_is_created(tmp_path, path):
    links = {"dangling": "volume", "chain": "dangling", "here": ".", "loop": "loop"}
    for name, target in links.items():
        (tmp_path / name).symlink_to(target)
    with pytest.raises(
        ConfigurationError, match="correct the symbolic links" if path == "loop" else "mount its volume"
    ):
        run(Node(1, free_addresses(1), entry_type=str, data_dir=tmp_path / path).start())
    assert {each.name for each in tmp_path.iterdir()} == set(links)
