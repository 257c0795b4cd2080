"""Runs the example of the guide that sends many operations in one command."""

from support.ports import free_addresses
from support.waiting import run
from tests.machinery.pages import ROOT
from totora import Node

PAGE = (ROOT / "docs/guide/state-machines.md").read_text()


def test_extended_machine_takes_both_kinds_of_commands():
    classes = PAGE.split("```python\n")[1].partition("async def main")[0]
    extension = PAGE.partition("## Many operations in one command")[2].split("```")[1].removeprefix("py")
    example = {}
    exec(classes + extension, example)  # noqa: S102  The code is that of our own page.
    add, add_all = example["Add"], example["AddAll"]

    async def scenario():
        async with Node(
            1, free_addresses(1), machine=example["BulkInventory"](), data_dir=":memory:"
        ) as node:
            assert await node.apply(add_all([add("pear", 3), add("fig", 1)])) == [3, 1]
            assert await node.apply(add("pear", 1)) == await node.query(example["Count"]("pear")) == 4

    run(scenario())
