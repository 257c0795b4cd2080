"""Watches get each change of their range once, in order, from any revision that the history contains."""

import asyncio
import json

import pytest

from support.waiting import run
from tests.etcd.serving import GRPC, Stream, serving, subscribed
from tests.http.clients import Client2, connected
from totora.etcd import Etcd, EtcdError, Event, EventType, PutRequest
from totora.etcd.server import services
from totora.etcd.server.watching import watches
from totora.etcd.wire.kv import (
    FilterType,
    WatchCancelRequest,
    WatchCreateRequest,
    WatchProgressRequest,
    WatchRequest,
    WatchResponse,
)

ALL = b"\0"


def begin(stream: Stream, **options: object) -> None:
    """Request a watch."""
    request = WatchCreateRequest(**{"key": ALL, "range_end": ALL, **options})  # type: ignore[arg-type]
    stream.send(WatchRequest(create_request=request))


async def create(stream: Stream, **options: object) -> WatchResponse:
    """Create a watch, and return the response to it."""
    begin(stream, **options)
    response = await stream.next(WatchResponse)
    assert response.created
    return response


def events_of(response: WatchResponse) -> list[tuple[str, bytes]]:
    """The changes in a response."""
    return [(event.type.name, event.kv.key) for event in response.events if event.kv is not None]


@pytest.mark.slow
def test_changes_arrive_when_they_happen() -> None:
    async def scenario() -> None:
        async with serving() as [member], subscribed(member.address, "Watch/Watch") as stream:
            first = await create(stream)
            second = await create(stream, key=b"b", range_end=b"", prev_kv=True)
            assert (first.watch_id, second.watch_id) == (0, 1)
            await member.kv.txn([], [PutRequest(key=b"a"), PutRequest(key=b"b", value=b"1")])
            for id, changes in (0, [("PUT", b"a"), ("PUT", b"b")]), (1, [("PUT", b"b")]):
                response = await stream.next(WatchResponse)
                assert response.header is not None
                assert (response.watch_id, events_of(response), response.header.revision) == (id, changes, 2)
            await member.kv.delete("b")
            deletions = {
                response.watch_id: response.events[0]
                for response in [await stream.next(WatchResponse), await stream.next(WatchResponse)]
            }
            assert all(event.type is EventType.DELETE for event in deletions.values())
            assert deletions[0].prev_kv is None
            assert deletions[1].prev_kv is not None
            assert deletions[1].prev_kv.value == b"1"
            stream.send(WatchRequest(cancel_request=WatchCancelRequest(watch_id=0)))
            assert (await stream.next(WatchResponse)).canceled
            await member.kv.put("b", "2")
            assert (await stream.next(WatchResponse)).watch_id == 1

    run(scenario())


@pytest.mark.slow
def test_watch_can_begin_in_the_past_and_in_the_future() -> None:
    async def scenario() -> None:
        async with serving() as [member], subscribed(member.address, "Watch/Watch") as stream:
            for count in range(1_500):
                member.kv.machine.put.direct(b"\n\1" + b"ab"[count % 2 : count % 2 + 1])
            await create(stream, key=b"b", range_end=b"", start_revision=2)
            seen = 0
            while seen < 750:
                response = await stream.next(WatchResponse)
                revisions = [event.kv.mod_revision for event in response.events if event.kv is not None]
                assert revisions == [3 + 2 * (seen + offset) for offset in range(len(revisions))]
                seen += len(revisions)
            await create(stream, start_revision=1_504)
            for _ in range(3):
                await member.kv.put("c", "")
            assert [
                event.kv.mod_revision for event in (await stream.next(WatchResponse)).events if event.kv
            ] == [1_504]

    run(scenario())


@pytest.mark.slow
def test_watch_of_compacted_changes_is_cancelled() -> None:
    async def scenario() -> None:
        async with serving() as [member], subscribed(member.address, "Watch/Watch") as stream:
            for _ in range(5):
                await member.kv.put("a", "")
            await member.kv.compact(4)
            assert (await create(stream, start_revision=2)).watch_id == 0
            cancelled = await stream.next(WatchResponse)
            assert (cancelled.canceled, cancelled.compact_revision) == (True, 4)
            with pytest.raises(EtcdError, match="compacted"):
                async for _ in member.kv.watch(revision=2):
                    pass

    run(scenario())


def test_second_watch_with_the_same_id_is_refused() -> None:
    async def scenario() -> None:
        async with serving() as [member], subscribed(member.address, "Watch/Watch") as stream:
            assert (await create(stream, watch_id=7)).watch_id == 7
            refused = await create(stream, watch_id=7)
            assert (refused.watch_id, refused.canceled) == (-1, True)
            assert "duplicate" in refused.cancel_reason

    run(scenario())


def test_filters_and_progress() -> None:
    async def scenario() -> None:
        async with serving() as [member], subscribed(member.address, "Watch/Watch") as stream:
            await create(stream, filters=[FilterType.NOPUT])
            await member.kv.put("a", "")
            stream.send(WatchRequest(progress_request=WatchProgressRequest()))
            progress = await stream.next(WatchResponse)
            assert progress.header is not None
            assert (progress.watch_id, progress.events, progress.header.revision) == (-1, [], 2)
            await member.kv.delete("a")
            assert events_of(await stream.next(WatchResponse)) == [("DELETE", b"a")]

    run(scenario())


def test_watches_without_changes_report_their_progress(monkeypatch: pytest.MonkeyPatch) -> None:
    """Kubernetes uses this, to continue after a lost connection. A watch that begins later must not continue earlier."""
    monkeypatch.setattr(watches, "NOTIFY_S", 0.01)
    monkeypatch.setattr(watches, "PORTION", 2)

    async def scenario() -> None:
        async with serving() as [member], subscribed(member.address, "Watch/Watch") as stream:
            for number in range(3):
                begin(stream, key=b"%d" % number, range_end=b"", progress_notify=True)
            begin(stream, start_revision=4, progress_notify=True)
            begin(stream, key=b"other", range_end=b"")
            await member.kv.put("a", "")
            progress: dict[int, int] = {}
            while set(progress.values()) != {2} or len(progress) < 3:
                response = await stream.next(WatchResponse)
                assert response.header is not None
                assert not response.events
                if not response.created:
                    progress[response.watch_id] = response.header.revision
            assert set(progress) == {0, 1, 2}

            stream.send(WatchRequest(progress_request=WatchProgressRequest()))
            await member.kv.put("a", "")
            stream.send(WatchRequest(progress_request=WatchProgressRequest()))
            while (response := await stream.next(WatchResponse)).watch_id != -1:
                pass
            assert response.header is not None
            assert response.header.revision == 3, "the first request was not answered"

    run(scenario())


@pytest.mark.slow
def test_large_revision_arrives_in_fragments() -> None:
    async def scenario() -> None:
        async with serving() as [member], subscribed(member.address, "Watch/Watch") as stream:
            for key in b"abc":
                await member.kv.put(bytes((key,)), bytes(700_000))
            await create(stream, fragment=True, prev_kv=True)
            await member.kv.txn([], [PutRequest(key=bytes((key,)), value=b"1") for key in b"abc"])
            first, last = await stream.next(WatchResponse), await stream.next(WatchResponse)
            assert [len(first.events), len(last.events)] == [2, 1]
            assert (first.fragment, last.fragment) == (True, False)

    run(scenario())


@pytest.mark.slow
@pytest.mark.parametrize("fragment", [False, True])
def test_revision_larger_than_the_buffer_cancels_the_watch(fragment, monkeypatch) -> None:
    monkeypatch.setattr(services, "BUFFER_BYTES", 2 << 20)

    async def scenario() -> None:
        async with (
            serving(quota_bytes=16 << 20) as [member],
            subscribed(member.address, "Watch/Watch") as stream,
        ):
            for key in "abc":
                await member.kv.put(key, bytes(800_000))
            large, small = await create(stream, fragment=fragment, prev_kv=True), await create(stream)
            await member.kv.txn([], [PutRequest(key=key) for key in (b"a", b"b", b"c")])
            sent, ended = await stream.next(WatchResponse), await stream.next(WatchResponse)
            assert (sent.watch_id, len(sent.events)) == (small.watch_id, 3)
            assert (ended.watch_id, ended.canceled, ended.compact_revision) == (large.watch_id, True, 6)
            assert "too large" in ended.cancel_reason
            # A watch from the past first gets the earlier revisions.
            await create(stream, fragment=fragment, prev_kv=True, start_revision=4)
            assert events_of(await stream.next(WatchResponse)) == [("PUT", b"c")]
            assert (await stream.next(WatchResponse)).compact_revision == 6

    run(scenario())


@pytest.mark.slow
def test_stalled_client_loses_no_events_and_blocks_no_others() -> None:
    """Its changes wait in the history of the store, not in memory for the connection."""

    async def scenario() -> None:
        async with serving() as [member], connected(member.address) as (reader, writer):
            request = b'{"create_request":{"key":"AA==","range_end":"AA=="}}'
            writer.write(
                b"POST /v3/watch HTTP/1.1\r\nhost: x\r\ncontent-length: %d\r\n\r\n" % len(request) + request
            )
            await reader.readuntil(b'"created":true}}\n\r\n')
            async with subscribed(member.address, "Watch/Watch") as stream:
                await create(stream, key=b"last", range_end=b"")
                count = 300
                for number in range(count):
                    await member.kv.put(f"{number:03}", bytes(100_000))
                await member.kv.put("last", "")
                assert events_of(await stream.next(WatchResponse)) == [("PUT", b"last")]
            seen: list[int] = []
            while len(seen) <= count:
                size = int(await reader.readline(), 16)
                line = (await reader.readexactly(size + 2)).strip()
                events = json.loads(line)["result"]["events"]
                seen += [int(event["kv"]["mod_revision"]) for event in events]
            assert seen == list(range(2, count + 3))

    run(scenario())


@pytest.mark.slow
def test_ten_thousand_watches() -> None:
    async def scenario() -> None:
        async with serving() as [member], subscribed(member.address, "Watch/Watch") as stream:
            for first in range(0, 10_000, 1_000):
                for number in range(first, first + 1_000):
                    stream.send(WatchRequest(create_request=WatchCreateRequest(key=b"%d" % number)))
                for _ in range(1_000):
                    assert (await stream.next(WatchResponse)).created
            await member.kv.put("9999", "")
            response = await stream.next(WatchResponse)
            assert (response.watch_id, events_of(response)) == (9_999, [("PUT", b"9999")])

    run(scenario())


def test_python_watches_changes() -> None:
    async def scenario() -> None:
        async with serving() as [member]:
            kv: Etcd = member.kv
            seen: list[Event] = []
            begun = asyncio.Event()

            async def watch() -> None:
                async for event in kv.watch("a"):
                    begun.set()
                    seen.append(event)
                    if event.type is EventType.DELETE:
                        return

            watching = asyncio.create_task(watch())
            while not begun.is_set():
                await kv.put("a1", "")
            await kv.put("b", "")
            await kv.delete("a1")
            await watching
            assert {event.kv.key for event in seen if event.kv} == {b"a1"}
            assert [pair.key async for pair in kv.items()] == [b"b"]

    run(scenario())


@pytest.mark.slow
def test_stream_that_needs_a_leader_ends_without_one() -> None:
    async def scenario() -> None:
        async with serving(3) as members:
            first, *others = members
            await first.kv.put("a", "")
            async with connected(first.address) as streams:
                client = Client2(*streams)
                needs, other = (
                    client.begin("POST", "/etcdserverpb.Watch/Watch", GRPC, ("hasleader", flag))
                    for flag in ("true", "false")
                )
                client.flush()
                for member in others:
                    await member.node.stop()
                response = await client.response(needs)
                assert response.trailers == {"grpc-status": "14", "grpc-message": "etcdserver: no leader"}
                assert not client.responses[other].end

    run(scenario())
