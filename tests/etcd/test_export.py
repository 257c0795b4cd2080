"""Maintenance.Snapshot sends a consistent file while the member works, and warns about what is missing in it."""

import asyncio
import json
from base64 import b64decode

import pytest

from support.ports import free_addresses
from support.waiting import HANG_S, eventually, run
from tests.etcd.logins import enable
from tests.etcd.recorded.requests import ranged
from tests.etcd.serving import Member, serving, subscribed
from tests.etcd.snapshot_files import imported
from tests.http.clients import Client1, connected
from totora import Node
from totora.classes.node.settled_state import between_commands
from totora.etcd import Etcd, PutRequest
from totora.etcd.server import snapshots
from totora.etcd.server.auth import passwords
from totora.etcd.wire.cluster import SnapshotRequest, SnapshotResponse
from totora.objects import Batteries

pytestmark = pytest.mark.slow


async def rest_of(stream):
    """As in etcd, the digest follows the response that announces no more bytes."""
    responses = [await stream.next(SnapshotResponse)]
    while responses[-1].remaining_bytes:
        responses.append(await stream.next(SnapshotResponse))
    responses.append(await stream.next(SnapshotResponse))
    assert len(responses[-1].blob) == 32
    return b"".join(each.blob for each in responses)


async def saved(address):
    async with subscribed(address, "Maintenance/Snapshot") as stream:
        stream.send_last(SnapshotRequest())
        return await rest_of(stream)


def test_snapshot_is_one_revision_while_writes_continue(monkeypatch):
    monkeypatch.setattr(snapshots, "TURN_NS", 0)
    monkeypatch.setattr(snapshots, "BLOB_BYTES", 2_000)

    async def write(kv):
        while True:
            value = b"%9d" % kv.machine.revision * 100
            await kv.txn([], [PutRequest(b"%d" % number, value) for number in range(100)])
            await kv.compact(kv.machine.revision)

    async def scenario():
        async with serving(3, long_timeouts=True) as members:
            writing = asyncio.create_task(write(members[0].kv))
            try:
                await eventually("a write", lambda: members[0].kv.machine.revision > 2)
                for member in members:
                    acknowledged = members[0].kv.machine.revision
                    store = imported(await saved(member.address))
                    assert acknowledged <= store.revision < members[0].kv.machine.revision
                    assert [each.mod_revision for each in ranged(store).kvs] == [store.revision] * 100
            finally:
                writing.cancel()

    run(scenario())


def test_json_gateway_sends_the_same_file():
    async def scenario():
        async with serving() as [member], connected(member.address) as streams:
            await member.kv.put("a", "1")
            response = await Client1(*streams).request("POST", "/v3/maintenance/snapshot", body=b"{}")
            blobs = [b64decode(json.loads(line)["result"]["blob"]) for line in response.data.splitlines()]
            assert b"".join(blobs) == await saved(member.address)

    run(scenario())


def test_unread_snapshots_are_limited_and_end_with_their_clients(monkeypatch):
    monkeypatch.setattr(snapshots, "EXPORTS_MAX", 1)

    async def status(address):
        async with connected(address) as streams:
            return (await Client1(*streams).request("POST", "/v3/maintenance/snapshot", body=b"{}")).status

    async def scenario():
        async with serving() as [member]:
            await asyncio.gather(*(member.kv.put(str(number), bytes(500_000)) for number in range(40)))
            async with subscribed(member.address, "Maintenance/Snapshot") as stream:
                stream.send_last(SnapshotRequest())
                await stream.next(SnapshotResponse)
                await member.kv.put("a", "")
                assert await status(member.address) == 429
            await member.kv.delete_prefix("")
            await member.kv.compact(await member.kv.put("a", ""))
            async with asyncio.timeout(HANG_S):
                while await status(member.address) != 200:
                    pass

    run(scenario())


def test_warnings_name_what_etcd_cannot_use(caplog, monkeypatch):
    monkeypatch.setattr(passwords, "HASH_N", 2)

    def warnings():
        found = [each.getMessage() for each in caplog.records if "not_exported" in getattr(each, "event", "")]
        caplog.clear()
        return found

    async def scenario():
        objects = [batteries := Batteries(), kv := Etcd()]
        async with (
            Node(1, free_addresses(1), objects=objects, data_dir=":memory:") as node,
            kv.listen("127.0.0.1:0") as address,
        ):
            await kv.grant(100)
            await between_commands(node, lambda whole: whole.skip_numbers(1_000))  # As after a restore.
            await saved(address)
            assert warnings() == []
            await batteries.kv.put("a", "1")
            await enable(Member(node, kv, address))
            await kv.machine.as_user("root", 0, "auth_disable", b"")
            store = imported(await saved(address))
            objects, users = warnings()
            assert "without the objects kv:" in objects
            assert "(ann, root)" in users
            assert store.rights.users["ann"].password == kv.machine.rights.users["ann"].password

    run(scenario())
