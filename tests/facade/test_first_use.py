"""What a newcomer tries first works, or gets a message with the remedy."""

import re
import textwrap

import pytest

import totora
from support.ports import free_addresses
from support.waiting import eventually, run
from tests.machinery.nodes import QUICK
from tests.machinery.pages import with_free_ports
from totora import (
    Client,
    ConfigurationError,
    InvalidRequest,
    Node,
    NodeStopped,
    SnapshotFailed,
    Unavailable,
)


def test_help_has_an_example_that_runs(tmp_path, monkeypatch, capsys):
    monkeypatch.chdir(tmp_path)
    code = re.search(r"\n\n(    .*?)\n\n(?=\S)", totora.__doc__, re.DOTALL)[1]
    exec(with_free_ports(textwrap.dedent(code)), {"__name__": __name__})  # noqa: S102
    assert capsys.readouterr().out == "5\n"


def test_thread_iterates_over_the_log_with_for():
    nodes = free_addresses(1)
    with (
        Node(1, nodes, entry_type=str, settings=QUICK, data_dir=":memory:") as node,
        Client(nodes, entry_type=str, settings=QUICK) as client,
    ):
        node.wait(node.append, ["a", "b"])
        watches = [api.watch(1) for api in (node, client)]
        for api, watch in zip((node, client), watches, strict=True):
            assert [entry.value for entry in api.entries()] == ["a", "b"]
            assert [entry.value for _, entry in zip(range(2), watch, strict=False)] == ["a", "b"]
        node.wait(node.propose, "c")
        assert [next(watch).value for watch in watches] == ["c", "c"]
        with pytest.raises(ConfigurationError, match="async for"):
            node.wait(lambda: list(node.entries()))
    with pytest.raises(NodeStopped):
        next(watches[0])


def test_caller_learns_why_the_peers_refuse_its_node():
    nodes = free_addresses(2)

    async def scenario():
        async with (
            Node(1, nodes, entry_type=str, data_dir=":memory:") as node,
            Node(2, nodes, entry_type=int, data_dir=":memory:"),
        ):
            await eventually("it is refused", lambda: node.status().peers[0].refused)
            with pytest.raises(Unavailable, match=r"no quorum: .* was refused: .*another entry type"):
                await node.propose("a", timeout_s=0.01)

    run(scenario())


def test_addresses_may_be_text():
    (_, own), *others = (each for each in free_addresses(4).values())
    second, moved, third = (f"{host}:{port}" for host, port in others)

    async def scenario():
        async with Node(
            1,
            f"1=127.0.0.1:{own}",
            bind=f"127.0.0.1:{own}",
            entry_type=str,
            settings=QUICK,
            data_dir=":memory:",
        ) as node:
            assert node.address == ("127.0.0.1", own)
            await node.members.add(2, second, voter=False)
            learner = (await node.members.move({2: moved})).members[1]
            assert (learner.host, learner.port) == others[1]
            with pytest.raises(InvalidRequest, match="without the scheme"):
                await node.members.replace(2, 3, f"tcp://{third}")

    run(scenario())


class InMemory:
    def apply(self, command: str) -> None: ...


class Stored:
    is_storage_failure = None
    snapshot_is_copy = True
    index = 0

    def applied_index(self) -> int:
        return self.index

    def apply(self, command: str, index: int) -> None:
        self.index = index


@pytest.mark.slow
@pytest.mark.parametrize("base", [InMemory, Stored])
@pytest.mark.parametrize(
    ("result", "text"), [(b"data", "a single bytes object"), (["data"], "type str"), (None, "NoneType")]
)
def test_snapshot_without_parts_names_the_remedy(base, result, text, tmp_path):
    class Wrong(base):
        def query(self, query: None) -> None: ...

        def snapshot(self):
            return result

        def restore(self, parts, index=0): ...

    async def scenario():
        async with Node(1, free_addresses(1), machine=Wrong(), data_dir=tmp_path, settings=QUICK) as node:
            await node.apply("a")
            with pytest.raises(SnapshotFailed, match=rf"Wrong.snapshot\(\) must return parts.*{text}"):
                await node.snapshot()

    run(scenario())
