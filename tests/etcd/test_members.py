"""Changes of the members through etcd's API, and the addresses in the list of members."""

import asyncio

import pytest

from support.long_timeouts import TIMEOUTS
from support.ports import free_addresses
from support.waiting import eventually, run
from tests.etcd.serving import ask, serving
from totora import ConfigurationError, Node, OutcomeUnknown, Settings
from totora.classes.caller.execution import marked
from totora.etcd import Etcd
from totora.etcd.server import listener
from totora.etcd.server.members import Members

pytestmark = pytest.mark.slow


async def change(member, method, address=None, **body):
    """The answer, or the text of the error."""
    if address:
        body["peerURLs"] = [f"http://{address[0]}:{address[1]}"]
    _, answer = await ask(member.address, f"/v3/cluster/member/{method}", body)
    return answer.get("message", answer)


def roles(node):
    return [each.role for each in node.membership().members]


def test_added_voter_is_promoted_after_a_restart(tmp_path):
    async def scenario():
        nodes = free_addresses(3)
        async with serving(nodes={1: nodes[1]}, data_dir=tmp_path) as [member]:
            assert (await change(member, "add", nodes[2], isLearner=True))["member"]["isLearner"]
            assert "isLearner" not in (await change(member, "add", nodes[3]))["member"]
            await member.node.snapshot()
        async with (
            serving(nodes={1: nodes[1]}, data_dir=tmp_path, long_timeouts=True) as [member],
            Node(2, nodes, objects=[Etcd()], join=True, settings=Settings(**TIMEOUTS), data_dir=":memory:"),
            Node(3, nodes, objects=[Etcd()], join=True, settings=Settings(**TIMEOUTS), data_dir=":memory:"),
        ):
            await eventually("the promotion", lambda: not member.kv.machine.members[-3].name)
            assert roles(member.node) == ["voter", "learner", "voter"]
            await eventually("connections", lambda: all(peer.linked for peer in member.node.status().peers))
            await change(member, "promote", ID=2)
            assert roles(member.node) == ["voter"] * 3

    run(scenario())


def test_added_voter_that_is_demoted_stays_a_learner(monkeypatch):
    """The demotion follows the promotion before any node has removed the record that the member should vote."""

    async def scenario():
        nodes = free_addresses(2)
        monkeypatch.setattr(Members, "_try_to_promote", lambda *_: asyncio.sleep(0))
        async with (
            serving(nodes={1: nodes[1]}, long_timeouts=True) as [member],
            Node(2, nodes, objects=[Etcd()], join=True, settings=Settings(**TIMEOUTS), data_dir=":memory:"),
        ):
            await change(member, "add", nodes[2])
            await member.node.members.promote(2)
            await member.node.members.demote(2)
            assert (await change(member, "list"))["members"][1]["isLearner"]
            monkeypatch.undo()
            await eventually("the end of the record", lambda: not member.kv.machine.members[-2].name)
            assert roles(member.node) == ["voter", "learner"]

    run(scenario())


@pytest.mark.parametrize("takes_effect", [True, False])
def test_interrupted_addition_is_atomic(takes_effect, monkeypatch):
    async def scenario():
        nodes = free_addresses(3)
        async with serving(nodes={1: nodes[1]}) as [member]:
            members = member.node.members
            real = members.change

            async def interrupted(_, wanted, **options):
                monkeypatch.undo()
                if takes_effect:
                    await real(wanted, **options)
                raise OutcomeUnknown("the answer was lost")

            monkeypatch.setattr(type(members), "change", interrupted)
            assert "timed out" in await change(member, "add", nodes[2])
            if takes_effect:
                async with Node(2, nodes, objects=[Etcd()], join=True, data_dir=":memory:"):
                    await eventually("the promotion", lambda: roles(member.node) == ["voter"] * 2)
            else:
                await members.add(2, nodes[3], voter=False)
                assert (await change(member, "list"))["members"][1]["isLearner"]

    run(scenario())


@pytest.mark.parametrize(("rules", "kept"), [(3, "b:1"), (4, "a:1")])
def test_first_reservation_of_an_id_wins(rules, kept):
    store = Etcd().machine
    with marked(rules):
        for address in "a:1", "b:1":
            store.announce.direct(-2, "voter", [address])
    assert store.members[-2].client_urls == (kept,)


def test_changes_keep_roles_and_never_reuse_ids():
    async def scenario():
        async with serving() as [member]:
            old, new = free_addresses(2).values()
            await change(member, "add", old, isLearner=True)
            for address in old, new:
                updated = (await change(member, "update", address, ID=2))["members"][1]
                assert updated == {
                    "ID": "2",
                    "peerURLs": [f"http://127.0.0.1:{address[1]}"],
                    "isLearner": True,
                }
            for method, address, id, error in (
                ("add", new, 0, "Peer URLs already exists"),
                ("add", ("", 1), 0, "given member URLs are invalid"),
                ("update", new, 1, "Peer URLs already exists"),
                ("update", old, 9, "member not found"),
                ("promote", None, 1, "can only promote a learner member"),
                ("promote", None, 2, "can only promote a learner member which is in sync with leader"),
                ("remove", None, 1, "re-configuration failed due to not enough started members"),
            ):
                assert await change(member, method, address, ID=id) == f"etcdserver: {error}"
            await change(member, "remove", ID=2)
            assert len((await change(member, "list"))["members"]) == 1
            answers = await asyncio.gather(*(change(member, "add", each) for each in (old, new)))
            added = sorted((each["member"] for each in answers if isinstance(each, dict)), key=str)
            assert added[0]["ID"] == "3"
            assert added == (await change(member, "list"))["members"][1:]

    run(scenario())


@pytest.mark.parametrize(
    ("host", "advertise", "expected"),
    [
        ("localhost", None, ["http://localhost:{}"]),
        ("all", None, ["http://localhost:{}"]),
        ("127.0.0.1", None, ["http://127.0.0.1:{}"]),
        ("127.0.0.1", "https://a.example:1, https://b.example", ["https://a.example:1", "https://b.example"]),
    ],
)
def test_advertised_addresses(host, advertise, expected, monkeypatch):
    if host == "all":  # Tests listen only on loopback, so that address stands for all interfaces.
        monkeypatch.setattr(listener, "_EVERYWHERE", {host := "127.0.0.1"})

    async def scenario():
        bind = free_addresses(1)[1]
        node = Node(1, {1: ("localhost", bind[1])}, bind=bind, objects=[kv := Etcd()], data_dir=":memory:")
        async with node, kv.listen((host, 0), advertise=advertise) as address:
            await eventually("the announcement", lambda: kv.machine.members)
            [listed] = (await ask(address, "/v3/cluster/member/list"))[1]["members"]
            assert listed["peerURLs"] == [f"http://localhost:{bind[1]}"]
            assert listed["clientURLs"] == [url.format(address[1]) for url in expected]
            with pytest.raises(ConfigurationError, match="cannot advertise"):
                await kv.listen((host, 0), advertise="http://a:b").__aenter__()

    run(scenario())
