"""The errors for values that are so large that their checks would take long."""

import pytest

from support.ports import free_addresses
from totora import EntryTooLarge, Node, Replicated, Settings, command
from totora.raft.api.appends import copied_entries
from totora.schema.sizes import ENCODED_BYTES_MAX, checked_size


def test_size_of_a_huge_entry_is_a_lower_bound():
    with pytest.raises(EntryTooLarge, match=r"^an entry of at least [\d,]+ bytes exceeds the limit of"):
        checked_size("x" * ENCODED_BYTES_MAX)


def test_size_of_a_huge_request_is_a_lower_bound():
    entry = "x" * 500_000
    with pytest.raises(EntryTooLarge, match=r"^a request of at least [\d,]+ bytes exceeds the limit of"):
        copied_entries([entry] * (ENCODED_BYTES_MAX // len(entry) + 1))


class Trees(Replicated):
    @command
    def plant(self, tree: list) -> None: ...


@pytest.mark.parametrize("has_objects", [False, True])
def test_size_of_a_tree_is_checked_before_its_depth(has_objects, monkeypatch):
    """Finding the depth takes seconds for some megabytes."""
    for module in "totora.raft.wire.entries", "totora.facade.machine_api":
        monkeypatch.setattr(f"{module}.is_too_deep", lambda data, *_: measured.append(len(data)))
    tree, measured, trees = 0, [], Trees()
    for _ in range(15):
        tree = [tree, tree]
    state = {"objects": [trees]} if has_objects else {"entry_type": list}
    settings = Settings(entry_max_bytes=20_000)
    with (
        Node(1, free_addresses(1), data_dir=":memory:", settings=settings, **state) as node,
        pytest.raises(EntryTooLarge, match=r"an entry of 65,5\d\d bytes exceeds the limit of 20,000"),
    ):
        trees.plant.wait(tree) if has_objects else node.wait(node.propose, tree)
    assert max(measured, default=0) <= settings.entry_max_bytes
