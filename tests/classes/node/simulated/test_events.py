"""The history of events in snapshots, and listeners in a simulated cluster."""

import asyncio
from types import SimpleNamespace
from typing import Literal

import pytest
from pydantic import BaseModel

from totora import Compacted, Events, Replicated, command
from totora.classes.values.attributes import state_of
from totora.classes.values.large_dicts import STEP_BYTES
from totora.machines import Objects
from totora.objects.feed import Feed
from totora.sim import Cluster
from totora.state.machine.checksums import differing


class Held(BaseModel):
    seat: str
    kind: Literal["held"] = "held"


class Freed(BaseModel):
    seat: str
    kind: Literal["freed"] = "freed"


@pytest.mark.slow
def test_events_of_several_models_survive_a_restart():
    class Seats(Replicated):
        changes = Events(Held | Freed)

        @command
        def touch(self, seat: str) -> None:
            self.changes.emit(Held(seat=seat))
            self.changes.emit(Freed(seat=seat))

    with Cluster(1, machine=Seats) as cluster:
        seats = cluster.start().attach(Seats())
        seats.touch.wait("A1")
        restored = Objects([Seats()])
        restored.restore(cluster.machine(1).snapshot())
        assert restored.checksums() == cluster.machine(1).checksums()
        cluster.restart()
        events = seats.changes.listen(0)
        assert [next(events).value, next(events).value] == [Held(seat="A1"), Freed(seat="A1")]


class Holds(Replicated):
    changes = Events(Held)

    @command
    def hold(self, seat: str) -> None:
        self.changes.emit(Held(seat=seat))


def test_history_of_models_is_encoded_in_steps():
    holds = Holds()
    for _ in range(20):
        holds.hold.direct("a" * STEP_BYTES)
    (attribute,) = state_of(Holds).attributes.values()
    assert len(list(attribute.part("Holds", getattr(holds, attribute.name), sort_sets=False))) > 20


@pytest.mark.slow
def test_history_is_limited_in_bytes(monkeypatch):
    monkeypatch.setattr("totora.classes.store.history.HISTORY_BYTES_MAX", 16_000)
    with Cluster(1, machine=Holds) as cluster:
        holds = cluster.start().attach(Holds())
        for count in range(1, 60):
            holds.hold.wait("a" * 1_000)
            kept = Holds.changes.events(cluster.machine(1).objects["Holds"])
            assert min(count, 15) <= len(kept) <= 18
            if count == 30:
                cluster.restart()
        with pytest.raises(Compacted) as refused:
            next(holds.changes.listen(0))
        events = holds.changes.listen(refused.value.first_index - 1)
        assert [next(events).value for _ in kept] == kept


def checksums(history, seats):
    class Kept(Holds):
        changes = Events(Held, history=history)

    objects = Objects([kept := Kept("Holds")])
    Kept.changes.history(kept).last = 1  # Without a cluster, each object begins at another position.
    for seat in seats:
        kept.hold.direct(seat)
    return objects.checksums()


@pytest.mark.slow
def test_replicas_compare_events_but_not_how_many_they_keep():
    assert not differing(checksums(2, "abcdef"), checksums(100, "abcdef"))
    assert differing(checksums(2, "abcdef"), checksums(100, "abcde"))
    assert differing(checksums(100, "abcdef"), checksums(100, "Abcdef"))
    assert differing(checksums(2, "abcdef"), checksums(2, "abcdEf"))


@pytest.mark.slow
def test_listener_does_not_wait_for_the_query_of_a_killed_node():
    with Cluster(3, machine=Holds) as cluster:
        leader = cluster.start().leader()
        killed, other = cluster.others(leader)
        holds = cluster.attach(Holds())
        cluster.spawn(lambda _: anext(holds.changes.listen(0)), at=killed)
        cluster.advance(1).kill(killed)
        listener = cluster.spawn(lambda _: anext(holds.changes.listen(0)), at=other)
        cluster.advance(1).call(lambda _: holds.hold("A1"), at=leader)
        assert listener.result().value == Held(seat="A1")


def test_listener_that_arrives_with_the_answer_shares_it(monkeypatch):
    async def main():
        answer, queries = asyncio.get_running_loop().create_future(), []
        reader = SimpleNamespace(page=lambda *arguments: queries.append(arguments) or answer)
        monkeypatch.setattr("totora.objects.feed._reader", lambda _: reader)
        monkeypatch.setattr("totora.objects.feed.attached_caller", lambda _: None)
        feed, replica = Feed("Holds", "changes"), SimpleNamespace()
        first = asyncio.create_task(feed.after(replica, 4))
        await asyncio.sleep(0)
        answer.set_result((5, [b"event"]))
        assert await feed.after(replica, 4) == await first == (5, [b"event"])
        assert len(queries) == 1

    asyncio.run(main())
