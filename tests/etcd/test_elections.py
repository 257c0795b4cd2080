"""The services Lock and Election."""

import asyncio

import pytest

from support.waiting import eventually, run
from tests.etcd.serving import ask, call, serving, subscribed
from totora.etcd import KeyValue
from totora.etcd.server.elections import _withdrawal
from totora.etcd.store import Store
from totora.etcd.wire import elections as e
from totora.etcd.wire.auth import Empty
from totora.etcd.wire.kv import PutRequest
from totora.etcd.wire.protobuf import encode

pytestmark = pytest.mark.slow


def lock(member, lease, name=b"a"):
    return call(member.address, "v3lockpb.Lock/Lock", e.LockRequest(name, lease), e.LockResponse)


def lock_with_json(member, lease):
    return ask(member.address, "/v3/lock/lock", {"name": "YQ==", "lease": str(lease)})


def unlock(member, held):
    return call(member.address, "v3lockpb.Lock/Unlock", e.UnlockRequest(held.key), Empty)


def election(member, method, request, kind=Empty):
    return call(member.address, f"v3electionpb.Election/{method}", request, kind)


async def queued(member, request=lock):
    """Start a call that must wait. Returns its lease and its task."""
    lease = await member.kv.grant(600)
    task = asyncio.create_task(request(member, lease))
    await eventually("a candidate", lambda: f"a/{lease:x}" in member.kv.machine.live)
    return lease, task


def test_lock_is_granted_in_order():
    async def scenario():
        async with serving(3) as members:
            held = await lock(members[0], 0)
            waiting = [await queued(member) for member in members * 2]
            while waiting:
                await members[0].kv.compact(await members[0].kv.put("other", ""))
                assert not any(task.done() for _, task in waiting)
                await unlock(members[1], held)
                lease, task = waiting.pop(0)
                held = await task
                assert held.key == b"a/%x" % lease
                assert (await lock(members[2], lease)).key == held.key

    run(scenario())


def test_candidates_end_with_their_leases():
    async def scenario():
        async with serving() as [member]:
            (first, held), (second, expired), (_, last) = [await queued(member) for _ in range(3)]
            await held
            await member.kv.revoke(second)
            assert await expired == (2, "mutex: session is expired")
            assert await lock(member, second) == (5, "etcdserver: requested lease not found")
            assert (await lock(member, first, bytes(5_000)))[0] == 3
            assert not last.done()
            await member.kv.revoke(first)
            assert (await last).key

    run(scenario())


@pytest.mark.parametrize("request_", [lock, lock_with_json])
def test_cancelled_call_leaves_the_queue(request_):
    async def scenario():
        async with serving() as [member]:
            held = await lock(member, 0)
            _, task = await queued(member, request_)
            task.cancel()
            await eventually("no candidate", lambda: list(member.kv.machine.live) == [held.key.decode()])

    run(scenario())


def test_closing_server_withdraws_its_candidates():
    async def scenario():
        async with serving() as [member]:
            held = await lock(member, 0)
            async with member.kv.listen("127.0.0.1:0") as address:
                _, task = await queued(member._replace(address=address))
            await eventually("no candidate", lambda: list(member.kv.machine.live) == [held.key.decode()])
            task.cancel()
            await asyncio.gather(task, return_exceptions=True)

    run(scenario())


@pytest.mark.parametrize("is_first", [False, True])
@pytest.mark.parametrize(("calls", "cancelled"), [(1, 1), (2, 1), (2, 2)])
def test_cancelled_call_keeps_the_lock_of_a_retry(is_first, calls, cancelled):
    store = Store()
    for key in b"other" if is_first else b"a/1", *[b"a/7"] * calls:
        store.put.direct(encode(PutRequest(key)))
    own = KeyValue(b"a/7", create_revision=3, mod_revision=2 + cancelled, version=cancelled)
    store.txn.direct(encode(_withdrawal(b"a", own)))
    assert ("a/7" in store.live) == (cancelled < calls or (is_first and calls > 1))


def test_observer_sees_each_leader_and_value():
    def campaign(member, lease):
        return election(member, "Campaign", e.CampaignRequest(b"a", lease, b"new"), e.CampaignResponse)

    async def scenario():
        async with (
            serving() as [member],
            subscribed(member.address, "v3electionpb.Election/Observe") as stream,
        ):
            stream.send_last(name := e.LeaderRequest(b"a"))
            assert await election(member, "Leader", name) == (2, "election: no leader")
            first = (await campaign(member, 0)).leader
            assert (await stream.next(e.LeaderResponse)).kv.key == first.key
            _, waiting = await queued(member, campaign)
            await election(member, "Proclaim", e.ProclaimRequest(first, b"1"))
            await asyncio.gather(*(member.kv.put(first.key, value, lease=first.lease) for value in "23"))
            await election(member, "Resign", e.ResignRequest(first))
            second = (await waiting).leader
            assert [(await stream.next(e.LeaderResponse)).kv.value for _ in range(4)] == [
                b"1",
                b"2",
                b"3",
                b"new",
            ]
            for stale in first, e.LeaderKey(key=b"a/0"), e.LeaderKey(key=second.key, rev=first.rev):
                assert await election(member, "Proclaim", e.ProclaimRequest(stale)) == (
                    2,
                    "election: not leader",
                )
                await election(member, "Resign", e.ResignRequest(stale))
            assert await election(member, "Resign", e.ResignRequest()) == (
                2,
                '"leader" field must be provided',
            )
            assert (await election(member, "Leader", name, e.LeaderResponse)).kv.key == second.key

    run(scenario())
