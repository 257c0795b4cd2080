"""Every method, for every kind of caller, in every phase of a member, over gRPC and JSON."""

import asyncio
import json
import threading
from contextlib import AsyncExitStack, asynccontextmanager
from itertools import product
from typing import NamedTuple

import pytest

from support.ports import free_addresses
from support.waiting import HANG_S, LOOK_S, eventually, run
from tests.etcd.logins import asked, enable, login
from tests.etcd.serving import GRPC, Member
from tests.http.clients import Client2, connected
from tests.machinery import probe
from totora import Node, Replicated, Settings
from totora.classes.caller.eager import eager
from totora.etcd import Etcd
from totora.etcd.server import readiness
from totora.etcd.server.auth import passwords
from totora.etcd.server.auth.tokens import Tokens
from totora.etcd.server.methods import BY_NAME, METHODS, Right
from totora.etcd.wire.gateway_json import from_json, plain
from totora.etcd.wire.protobuf import decode, encode

pytestmark = pytest.mark.slow

OWN, SECRET = {"key": "YQ=="}, {"key": "cw=="}
"""The user ann may read and change only the first key. The second one has the lease 7."""


class Case(NamedTuple):
    """A request that changes nothing which other cases depend on.

    who: the least caller that etcd 3.6.14 accepts.
    needs: 'nothing', the 'store' of the member, or a 'majority'. 'current': even a refusal needs a majority.
    code: the status if the caller has the right.
    """

    method: str
    who: str
    needs: str
    body: dict | None = None
    code: int = 0


CASES = [
    *(
        case
        for who, key in (("user", OWN), ("permitted", SECRET))
        for case in (
            Case("Range", who, "majority", key),
            Case("Range", who, "store", {**key, "serializable": True}),
            Case("Put", who, "majority", {**key, "ignore_lease": True}),
            Case("Txn", who, "majority", {"success": [{"request_range": key}]}),
            Case("Txn", who, "majority", {"failure": [{"request_put": key}]}),
            Case("Watch", who, "nothing", {"create_request": key}),
            *(
                Case(name, who, "majority", {"name": key["key"], "lease": 9}, 5)
                for name in ("Lock", "Campaign")
            ),
            *(Case(name, who, "majority", {"name": key["key"]}) for name in ("Leader", "Observe")),
            Case("Proclaim", who, "majority", {"leader": key}, 2),
            Case("Resign", who, "majority", {"leader": key}),
        )
    ),
    *(Case(name, "user", "majority", {"key": "YWI="}) for name in ("DeleteRange", "Unlock")),
    *(Case(name, "permitted", "majority", {"key": "eg=="}) for name in ("DeleteRange", "Unlock")),
    Case("Compact", "root", "majority", {"revision": 1 << 40}, 11),
    Case("LeaseGrant", "user", "majority", {"TTL": 600}),
    Case("LeaseRevoke", "user", "majority", {"ID": 9}, 5),
    Case("LeaseKeepAlive", "user", "majority", {"ID": 9}),
    Case("LeaseKeepAlive", "permitted", "majority", {"ID": 7}),
    Case("LeaseTimeToLive", "user", "majority", {"ID": 7}),
    Case("LeaseTimeToLive", "permitted", "majority", {"ID": 7, "keys": True}),
    Case("LeaseLeases", "permitted", "majority"),
    Case("MemberList", "user", "nothing"),
    Case("MemberAdd", "root", "current", {}, 3),
    Case("MemberRemove", "root", "current", {"ID": 9}, 5),
    Case("MemberUpdate", "root", "current", {"ID": 9}, 5),
    Case("MemberPromote", "root", "current", {"ID": 9}, 5),
    Case("MoveLeader", "root", "current", {"targetID": 9}, 9),
    Case("Alarm", "user", "nothing"),
    Case("Alarm", "root", "current", {"action": "DEACTIVATE", "alarm": "NOSPACE"}),
    Case("Status", "user", "nothing"),
    Case("Defragment", "root", "nothing"),
    Case("Hash", "root", "nothing"),
    Case("HashKV", "root", "nothing"),
    Case("Snapshot", "root", "current"),
    Case("Authenticate", "anybody", "majority", {"name": "ann", "password": "1234"}),
    *(
        Case(name, "root", "majority")
        for name in ("AuthEnable", "AuthDisable", "AuthStatus", "UserList", "RoleList")
    ),
    Case("UserGet", "user", "majority", {"name": "ann"}),
    Case("UserGet", "permitted", "majority", {"name": "root"}),
    Case("RoleGet", "user", "majority", {"role": "writer"}),
    Case("RoleGet", "permitted", "majority", {"role": "other"}, 9),
    *(Case(name, "root", "majority", {}, 3) for name in ("RoleAdd", "RoleGrantPermission")),
    Case("UserAdd", "root", "majority", {"name": "ann"}, 9),
    *(
        Case(f"User{name}", "root", "majority", {}, 9)
        for name in ("Delete", "ChangePassword", "GrantRole", "RevokeRole")
    ),
    *(Case(name, "root", "majority", {}, 9) for name in ("RoleDelete", "RoleRevokePermission")),
]

UNAVAILABLE = 14
NO_USER, NO_TOKEN, DENIED = REFUSALS = "user name is empty", "invalid auth token", "permission denied"


def expected(case, caller, available):
    """The refusal or the status of a call. available: the needs that the member can meet."""
    if not available or (case.needs == "current" and "current" not in available):
        return UNAVAILABLE
    if (case.method, caller) == ("Watch", "revoked") and "current" not in available:
        return UNAVAILABLE
    if case.who != "anybody" and caller in ("anonymous", "revoked"):
        return NO_USER if caller == "anonymous" else NO_TOKEN
    if case.who == "root" and caller == "restricted":
        return DENIED
    if case.needs not in available:
        return UNAVAILABLE
    return DENIED if case.who == "permitted" and caller == "restricted" else case.code


class Call:
    """A call that was sent."""

    def __init__(self, client, protocol, case, token, *metadata):
        self._client, self._protocol, self._method = client, protocol, BY_NAME[case.method]
        method, body = self._method, json.dumps(case.body or {}).encode()
        headers = [("authorization", token), *metadata] if token else metadata
        if protocol == "json":
            self._id = client.begin("POST", method.paths[0], *headers)
        else:
            self._id = client.begin(
                "POST", f"/{method.package}.{method.service}/{method.name}", GRPC, *headers
            )
            data = encode(from_json(method.request, body))
            body = len(data).to_bytes(5, "big") + data
        stays_open = protocol == "grpc" and method.name in ("Watch", "LeaseKeepAlive")
        client.h2.send_data(self._id, body, end_stream=not stays_open)
        self._body = body

    def repeat(self):
        self._client.h2.send_data(self._id, self._body)

    def _received(self):
        """The complete messages so far, as in JSON. An error is the last one."""
        response = self._client.responses[self._id]
        data, messages = response.data, []
        if self._protocol == "json":
            lines = map(json.loads, data.splitlines() if response.end else data.split(b"\n")[:-1])
            return [
                line if "code" in line else line.get("result") or line.get("error") or line for line in lines
            ]
        while len(data) >= (end := 5 + int.from_bytes(data[1:5], "big")):
            messages.append(plain(decode(self._method.response, data[5:end])))
            data = data[end:]
        status = response.headers | response.trailers
        if code := int(status.get("grpc-status", 0)):
            messages.append({"code": code, "message": status["grpc-message"]})
        return messages

    async def message(self, index):
        while len(messages := self._received()) <= index:
            await self._client.receive()
        return messages[index]

    async def outcome(self):
        first = await self.message(0)
        text = first.get("message") or first.get("cancel_reason", "")
        return next((refusal for refusal in REFUSALS if refusal in text), first.get("code", text or 0))


class SlowRestore(Replicated):
    """Pauses the thread that restores a snapshot, after it has emptied the store."""

    def __init__(self):
        super().__init__("slow")

    def forget(self):
        if threading.current_thread() is not threading.main_thread():
            RESTORING.set()
            RESUMED.wait(HANG_S)


RESTORING, RESUMED = threading.Event(), threading.Event()


SMALL_FILES = {"segment_bytes": 1 << 20, "batch_max_bytes": 1 << 18, "entry_max_bytes": 1 << 18}


class Cluster:
    """A leader with users, and a learner whose phase a test chooses. Each phase returns the learner."""

    def __init__(self, stack, folder):
        self._stack, self._folder, self._nodes = stack, folder, free_addresses(2)

    async def start(self, id, timeout_s=0.2, applies=True):
        node = Node(
            id,
            self._nodes if id == 2 else {1: self._nodes[1]},
            objects=[kv := Etcd(), SlowRestore()],
            data_dir=self._folder / str(id),
            join=id == 2,
            settings=Settings(request_timeout_s=timeout_s, **SMALL_FILES),
        )
        await self._stack.enter_async_context(node)
        if not applies:
            probe.applier(node).suspend()
        return Member(node, kv, await self._stack.enter_async_context(kv.listen("127.0.0.1:0")))

    async def set_up(self):
        self.leader, self.tokens = await self.start(1, HANG_S), {"anonymous": "", "root": ""}
        await self.change("lease/grant", ID=7, TTL=600)
        await self.change("kv/put", **SECRET, lease=7)
        await self.change("kv/put", **OWN)
        for candidate in "a/1", "s/1":
            await self.leader.kv.put(candidate, "")
        for name in "bob", "eve":
            await self.change("auth/user/add", name=name, password="old")
            await self.change("auth/user/grant", user=name, role="root")
        await enable(self.leader)
        self.tokens["restricted"] = await login(self.leader, "ann", "1234")
        self.tokens["revoked"] = await login(self.leader, "eve", "old")
        self.tokens["root"] = await login(self.leader, "root", "secret")
        await self.change("auth/user/changepw", name="eve", password="new")

    async def change(self, path, **body):
        assert "header" in await asked(self.leader.address, path, body, self.tokens["root"])

    async def _until(self, member, serves):
        while True:
            answer = await asked(member.address, "maintenance/status", {}, self.tokens["root"])
            if ("header" in answer) == serves:
                return member
            await asyncio.sleep(LOOK_S)

    async def joining(self):
        return await self.start(2)

    async def serving(self, timeout_s=HANG_S):
        member = await self.start(2, timeout_s)
        await self.leader.node.members.add(2, self._nodes[2], voter=False)
        return await self._until(member, serves=True)

    async def starting(self):
        await (await self.cut_off()).node.stop()
        return await self.start(2)

    async def replaying(self):
        await (await self.serving()).node.stop()
        member = await self.start(2, applies=False)
        await eventually("a leader", lambda: member.node.status().leader)
        return member

    async def installing_first_snapshot(self):
        while self.leader.node.status().first_index == 1:
            await self.leader.kv.put("large", bytes(250_000))
            await self.leader.node.snapshot()
        member = await self.start(2)
        RESTORING.clear()
        RESUMED.clear()
        self._stack.callback(RESUMED.set)
        await self.leader.node.members.add(2, self._nodes[2], voter=False)
        await eventually("a restore", RESTORING.is_set)
        return member

    async def installing_later_snapshot(self):
        """The first two steps of the installation."""
        member = await self.serving(0.2)
        probe.applier(member.node).suspend()
        member.kv.machine.forget()
        return member

    async def cut_off(self):
        member = await self.serving(0.2)
        await self.leader.node.stop()
        return member

    async def removed(self):
        return await self._no_longer_serving("removed")

    async def quarantined(self):
        return await self._no_longer_serving("quarantined")

    async def stopped(self):
        return await self._no_longer_serving("stopped")

    async def _no_longer_serving(self, cause):
        await self.disturb(member := await self.serving(0.2), cause)
        await asyncio.sleep(readiness.STATUS_AGE_S)
        return await self._until(member, serves=False)

    async def disturb(self, member, cause):
        match cause:
            case "removed":
                await self.leader.node.members.remove(2)
            case "stopped":
                await member.node.stop()
            case "quarantined":
                probe.applier(member.node).gate.restrict(refusal="its state differs", is_held=False)
            case "cut off":
                await self.leader.node.stop()
            case "lagging":
                probe.applier(member.node).suspend()


@asynccontextmanager
async def cluster_with_users(folder):
    async with AsyncExitStack() as stack:
        cluster = Cluster(stack, folder)
        await cluster.set_up()
        yield cluster


@pytest.fixture(autouse=True)
def quick(monkeypatch):
    monkeypatch.setattr(passwords, "HASH_N", 2)
    monkeypatch.setattr(readiness, "CHECK_S", 0.05)
    monkeypatch.setattr(readiness, "BEHIND_S", HANG_S)
    RESUMED.set()


PROTOCOLS = "grpc", "json"
PHASES = {
    "starting": (),
    "replaying": (),
    "joining": (),
    "installing_first_snapshot": (),
    "installing_later_snapshot": ("nothing",),
    "cut_off": ("nothing", "store"),
    "removed": (),
    "quarantined": (),
    "stopped": (),
    "serving": ("nothing", "store", "majority", "current"),
}


def test_every_method_has_a_case():
    assert {case.method for case in CASES} == set(BY_NAME)
    assert {method.service for method in METHODS if method.right is Right.PROBE} <= {"Health"}


@pytest.mark.parametrize("phase", PHASES)
def test_permissions(phase, tmp_path):
    async def check(client, rows, tokens):
        calls = [Call(client, protocol, case, tokens[caller]) for case, caller, protocol in rows]
        outcomes = [
            (*row, await call.outcome(), expected(*row[:2], PHASES[phase]))
            for row, call in zip(rows, calls, strict=True)
        ]
        assert [row for row in outcomes if row[-2] != row[-1]] == []

    async def scenario():
        async with cluster_with_users(tmp_path) as cluster:
            member = await getattr(cluster, phase)()
            rows = list(product(CASES, cluster.tokens, PROTOCOLS))
            last = [row for row in rows if (row[0].method, row[1]) == ("AuthDisable", "root")]
            # These must succeed within a short timeout, so they must not wait behind hundreds of calls.
            first = [row for row in rows if (phase, row[0].needs) == ("cut_off", "store")]
            async with connected(member.address) as streams:
                client = Client2(*streams)
                assert (await client.request("GET", "/version")).status == 200
                assert (await client.request("GET", "/livez")).status == (503 if phase == "stopped" else 200)
                for row in first:
                    await check(client, [row], cluster.tokens)
                await check(client, [row for row in rows if row not in first + last], cluster.tokens)
                await check(client, last, cluster.tokens)

    run(scenario())


@asynccontextmanager
async def watching(member, token, key):
    """A watch over each protocol."""
    async with connected(member.address) as streams:
        client, case = Client2(*streams), Case("Watch", "", "", {"create_request": key})
        calls = [Call(client, protocol, case, token) for protocol in PROTOCOLS]
        assert [await call.outcome() for call in calls] == [0, 0]
        yield calls


async def assert_ended(calls, reason):
    for call in calls:
        message = await call.message(1)
        assert message.get("code") == UNAVAILABLE, message
        assert reason in message["message"]


@pytest.mark.parametrize(
    ("path", "body"),
    [("revoke", {"role": "root"}), ("changepw", {"password": "new"}), ("delete", {})],
)
def test_watch_ends_when_permission_is_revoked(path, body, tmp_path):
    async def scenario():
        async with (
            cluster_with_users(tmp_path) as cluster,
            watching(cluster.leader, await login(cluster.leader, "bob", "old"), OWN) as lost,
            watching(cluster.leader, cluster.tokens["restricted"], OWN) as kept,
        ):
            await cluster.change(f"auth/user/{path}", name="bob", **body)
            await cluster.change("kv/put", **OWN)
            await assert_ended(lost, "have changed")
            for call in kept:
                assert (await call.message(1))["events"]

    run(scenario())


def test_anonymous_watch_ends_when_users_are_enabled(tmp_path):
    async def scenario():
        async with cluster_with_users(tmp_path) as cluster:
            await cluster.change("auth/disable")
            async with watching(cluster.leader, "", SECRET) as calls:
                await cluster.change("auth/enable")
                await cluster.leader.kv.put("s", "new")
                await assert_ended(calls, "have changed")

    run(scenario())


ENDINGS = {
    "removed": "removed",
    "stopped": "server stopped",
    "quarantined": "differs",
    "cut off": "cannot keep up",
    "lagging": "cannot keep up",
}


@pytest.mark.parametrize("cause", ENDINGS)
def test_streams_end_with_their_member(cause, tmp_path, monkeypatch):
    async def scenario():
        async with cluster_with_users(tmp_path) as cluster:
            member = await cluster.serving()
            monkeypatch.setattr(readiness, "NO_LEADER_S", 0.1)
            token = cluster.tokens["root"]
            async with watching(member, token, SECRET) as calls, connected(member.address) as streams:
                client = Client2(*streams)
                for name, body in ("LeaseKeepAlive", {"ID": 7}), ("Observe", {"name": OWN["key"]}):
                    calls.append(Call(client, "grpc", Case(name, "", "", body), token))
                    assert await calls[-1].outcome() == 0
                await cluster.disturb(member, cause)
                if cause in ("cut off", "lagging"):
                    monkeypatch.setattr(readiness, "BEHIND_S", 0.3)
                await assert_ended(calls, ENDINGS[cause])

    run(scenario())


@pytest.mark.parametrize("is_voter", [False, True])
def test_calls_that_require_a_leader(is_voter, tmp_path):
    async def scenario():
        async with cluster_with_users(tmp_path) as cluster:
            member = await cluster.serving(10 * HANG_S)  # No refusal may come from a timeout.
            async with connected(member.address) as streams:
                client = Client2(*streams)

                def send(case, protocol, value="true"):
                    header = "hasleader" if protocol == "grpc" else "grpc-metadata-hasleader"
                    return Call(client, protocol, case, cluster.tokens["root"], (header, value))

                if is_voter:
                    await cluster.leader.node.members.promote(2)
                status = Case("Status", "", "", {})
                while code := await send(status, "grpc").outcome():
                    assert code == UNAVAILABLE  # A stall has caused an election.
                await cluster.leader.node.stop()
                await eventually("no leader", lambda: not readiness.leader_of(member.node.status()))
                await asyncio.sleep(readiness.STATUS_AGE_S)
                assert await send(status, "grpc", "false").outcome() == 0
                for case, protocol in product(CASES, PROTOCOLS):
                    if case.method not in ("Watch", "LeaseKeepAlive", "Observe"):
                        answer = await send(case, protocol).message(0)
                        assert (answer["code"], answer["message"]) == (UNAVAILABLE, "etcdserver: no leader")

    run(scenario())


def test_member_serves_with_eager_tasks(tmp_path):
    def create_task(loop, work, **options):
        """Like `asyncio.eager_task_factory` of Python 3.12, for the tasks of the server."""
        frame = getattr(work, "cr_frame", None)
        is_ours = frame and frame.f_globals["__name__"].startswith("totora.etcd.server")
        return asyncio.Task(eager(work) if is_ours else work, loop=loop, **options)

    async def scenario():
        async with cluster_with_users(tmp_path) as cluster:
            member, loop = await cluster.serving(), asyncio.get_running_loop()
            async with connected(member.address) as streams:
                client = Client2(*streams)
                loop.set_task_factory(create_task)
                for _ in range(2):  # The member catches up before each refusal.
                    assert await Call(client, "grpc", Case("Status", "", "", {}), "").outcome() == NO_USER
                await cluster.leader.node.stop()
                await eventually("no leader", lambda: not readiness.leader_of(member.node.status()))
                await asyncio.sleep(readiness.STATUS_AGE_S)
                watch = Case("Watch", "", "", {"create_request": OWN})
                assert await Call(client, "grpc", watch, "").outcome() == NO_USER
                loop.set_task_factory(None)

    run(scenario())


def test_lagging_member_changes_no_members(tmp_path):
    async def scenario():
        async with cluster_with_users(tmp_path) as cluster:
            token = await login(cluster.leader, "bob", "old")
            member = await cluster.serving(0.2)
            probe.applier(member.node).suspend()
            await cluster.change("auth/user/revoke", name="bob", role="root")
            assert (await asked(member.address, "cluster/member/remove", {"ID": 2}, token))[1] == UNAVAILABLE
            assert len((await cluster.leader.node.members.list()).members) == 2

    run(scenario())


def test_member_describes_its_last_state_during_a_restore(tmp_path):
    async def scenario():
        async with cluster_with_users(tmp_path) as cluster:
            await eventually("the announcement", lambda: cluster.leader.kv.machine.members)
            member, token = await cluster.installing_later_snapshot(), cluster.tokens["root"]
            listed = (await asked(member.address, "cluster/member/list", {}, token))["members"]
            assert listed[0]["clientURLs"] == ["http://{}:{}".format(*cluster.leader.address)]
            status = await asked(member.address, "maintenance/status", {}, token)
            assert int(status["dbSize"]) == cluster.leader.kv.machine.size_bytes

    run(scenario())


def test_open_stream_renews_leases_after_its_token_expires(tmp_path, monkeypatch):
    async def scenario():
        async with cluster_with_users(tmp_path) as cluster, connected(cluster.leader.address) as streams:
            client, token = Client2(*streams), await login(cluster.leader, "bob", "old")
            case = Case("LeaseKeepAlive", "", "", {"ID": 7})
            call = Call(client, "grpc", case, token)
            assert await call.outcome() == 0
            with monkeypatch.context() as expired:
                expired.setattr(Tokens, "_has_expired", lambda *_: True)
                assert await Call(client, "grpc", case, token).outcome() == NO_TOKEN
                call.repeat()
                assert (await call.message(1)).get("TTL") == "600"
            await cluster.change("auth/user/changepw", name="bob", password="new")
            call.repeat()
            assert NO_TOKEN in (await call.message(2))["message"]

    run(scenario())


def test_lagging_member_does_not_cancel_watches_with_a_new_token(tmp_path):
    async def scenario():
        async with cluster_with_users(tmp_path) as cluster:
            await cluster.disturb(member := await cluster.serving(0.2), "lagging")
            token = await login(cluster.leader, "bob", "old")
            async with connected(member.address) as streams:
                client, case = Client2(*streams), Case("Watch", "", "", {"create_request": OWN})
                for protocol in PROTOCOLS:
                    assert await Call(client, protocol, case, token).outcome() == UNAVAILABLE

    run(scenario())


@pytest.mark.parametrize("is_cancelled", [False, True])
def test_candidate_leaves_the_queue_after_its_login_ends(is_cancelled, tmp_path):
    async def scenario():
        async with cluster_with_users(tmp_path) as cluster:
            leader, token = cluster.leader, cluster.tokens["restricted"]
            await cluster.change("lease/grant", ID=8, TTL=600)
            call = asyncio.create_task(
                asked(leader.address, "lock/lock", {"name": "YQ==", "lease": 8}, token)
            )
            await eventually("a candidate", lambda: "a/8" in leader.kv.machine.live)
            await cluster.change("auth/user/changepw", name="ann", password="new")
            if is_cancelled:
                call.cancel()
            else:
                await leader.kv.delete("a/1")
                assert NO_TOKEN in (await call)[2]
            await eventually("no candidate", lambda: "a/8" not in leader.kv.machine.live)

    run(scenario())
