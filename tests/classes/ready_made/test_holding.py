"""Tests of leases and of the state machines that use them, without a cluster: when a lease ends, and which client is next."""

from __future__ import annotations

from typing import Any

import pytest

from totora.classes.declaring.replicated import Replicated
from totora.classes.objects import Objects
from totora.classes.ready_made.barriers import Barriers
from totora.classes.ready_made.leases import LeaseHolder
from totora.classes.ready_made.locks import Holder, Locks
from totora.classes.ready_made.queues import Job, Jobs, Queue
from totora.errors import NotYet
from totora.raft.session.deadlines import Deadlines

S = 1_000_000_000
TTL_NS = 10 * S


def pass_time(holder: LeaseHolder, age_s: float) -> None:
    holder.leases.pass_time(round(age_s * S))


def end(holder: LeaseHolder, lease: int) -> bool:
    return holder.leases.end.direct(lease)


def keep(holder: LeaseHolder, *leases: int) -> list[int]:
    """Renew the leases, and return those that have ended."""
    return holder.leases.keep.direct(list(leases))


# -- deadlines


def test_only_latest_deadline_fires() -> None:
    deadlines = Deadlines[str]({"a": 3, "b": 2, "c": 2})
    deadlines.put("a", 1)
    deadlines.put("b", 5)
    deadlines.drop("c")
    assert deadlines.earliest() == 1
    assert list(deadlines.take_due(4)) == ["a"]
    assert deadlines.earliest() == 5
    assert list(deadlines.take_due(5)) == ["b"]
    assert deadlines.earliest() is None


def test_repeated_rescheduling_uses_bounded_memory() -> None:
    """Old deadlines are removed even if an entry with an earlier deadline is before them."""
    ends = {"soon": 1}
    deadlines = Deadlines(ends)
    for end_ns in range(10, 10_000):
        deadlines.put("late", end_ns)
    assert len(list(deadlines._order)) == len(ends)
    assert list(deadlines.take_due(9_998)) == ["soon"]
    assert list(deadlines.take_due(9_999)) == ["late"]


# -- leases


def test_lease_expires_without_renewal() -> None:
    locks = Locks()
    lease, _ = locks.enter.direct("x", TTL_NS)
    pass_time(locks, 6)
    assert keep(locks, lease) == []
    pass_time(locks, 15.9)
    assert locks.is_inside.direct(lease)
    assert locks.leases.next_deadline() == 16 * S
    pass_time(locks, 16)
    assert not locks.is_inside.direct(lease)
    assert locks.leases.next_deadline() is None
    assert keep(locks, lease) == [lease]
    assert not end(locks, lease)


def test_lease_duration_must_be_positive() -> None:
    locks = Locks()
    with pytest.raises(ValueError, match="longer than nothing"):
        locks.enter.direct("x", 0)
    assert not locks.rooms
    assert not locks.names


def test_holders_of_one_machine_share_their_leases() -> None:
    """Therefore each token is unique. The end of a lease releases only what was held with it."""
    locks, jobs, barriers = Locks(), Queue(), Barriers()
    machine = Objects([locks, jobs, barriers])
    jobs.put.direct(b"job")
    lease, _ = locks.enter.direct("x", TTL_NS)
    assert jobs.take.direct(2 * TTL_NS) == (lease + 1, Job(1, b"job", 1))
    assert barriers.arrive.direct("b", 2, 3 * TTL_NS) == (lease + 2, False)
    assert machine.next_deadline() == TTL_NS
    machine.pass_time(TTL_NS)
    assert locks.rooms == {}
    assert jobs.count.direct() == Jobs(0, 1)
    machine.pass_time(2 * TTL_NS)
    assert jobs.count.direct() == Jobs(1, 0)
    assert barriers.gates.keys() == {"b"}
    machine.pass_time(3 * TTL_NS)
    assert barriers.gates == {}


def a_machine() -> tuple[Objects, Locks, Queue, Barriers]:
    locks, jobs, barriers = Locks(), Queue(), Barriers()
    return Objects([locks, jobs, barriers]), locks, jobs, barriers


def test_restored_replica_behaves_identically() -> None:
    """The same leases end at the same age, and the same clients are next."""
    first, second = a_machine(), a_machine()
    machine, locks, jobs, barriers = first
    machine.pass_time(5 * S)
    for name in ("x", "x", "x", "y"):
        locks.enter.direct(name, TTL_NS, note=name)
    jobs.put.direct(b"1")
    jobs.put.direct(b"2")
    for ttl_s in (4, 20, 30):
        jobs.take.direct(ttl_s * S)
    barriers.arrive.direct("b", 2, TTL_NS)
    machine.pass_time(8 * S)
    keep(locks, 2, 3)
    second[0].restore(iter(list(machine.snapshot())))
    second[0].pass_time(8 * S)
    for age_s in (8, 9, 15, 18, 25, 35):
        states: list[Any] = []
        for machine, locks, jobs, barriers in (first, second):
            machine.pass_time(age_s * S)
            states.append(
                [locks.rooms, jobs.taken, list(jobs.returned), barriers.gates, machine.next_deadline()]
            )
        assert states[0] == states[1]
    assert b"".join(first[0].snapshot()) == b"".join(second[0].snapshot())


# -- locks


def test_lock_is_fifo() -> None:
    locks = Locks()
    leases = [locks.enter.direct("x", TTL_NS, note=name)[0] for name in ("ann", "bob", "cleo", "dan")]
    assert locks.holders.direct("x") == [Holder(leases[0], "ann")]
    with pytest.raises(NotYet, match="'x' is held by others"):
        locks.is_inside.direct(leases[1])
    assert end(locks, leases[2]), "who waits may give up"
    assert end(locks, leases[0])
    assert locks.holders.direct("x") == [Holder(leases[1], "bob")]
    assert end(locks, leases[1])
    assert locks.holders.direct("x") == [Holder(leases[3], "dan")]
    assert leases == sorted(leases), "tokens rise"


def test_unused_lock_is_deleted() -> None:
    locks = Locks()
    leases = [locks.enter.direct("x", TTL_NS)[0] for _ in range(3)]
    for lease in leases:
        end(locks, lease)
    assert not locks.rooms
    assert not locks.names
    assert locks.enter.direct("x", TTL_NS, limit=2)[1], "so it may have other places now"


def test_nonblocking_acquire() -> None:
    locks = Locks()
    locks.enter.direct("x", TTL_NS)
    before = locks.leases.last
    assert locks.enter.direct("x", TTL_NS, wait=False) == (0, False)
    assert locks.leases.last == before
    assert locks.enter.direct("y", TTL_NS, wait=False) == (before + 1, True)


def test_semaphore_limits_holders() -> None:
    locks = Locks()
    entered = [locks.enter.direct("x", TTL_NS, limit=2) for _ in range(4)]
    assert [is_inside for _, is_inside in entered] == [True, True, False, False]
    end(locks, entered[1][0])
    assert [holder.token for holder in locks.holders.direct("x")] == [entered[0][0], entered[2][0]]
    with pytest.raises(ValueError, match="'x' has 2 places, not 3"):
        locks.enter.direct("x", TTL_NS, limit=3)
    with pytest.raises(ValueError, match="no places"):
        locks.enter.direct("y", TTL_NS, limit=0)


def test_observer_sees_only_changes() -> None:
    locks = Locks()
    with pytest.raises(NotYet):
        locks.next_holders.direct("x", [])
    lease, _ = locks.enter.direct("x", TTL_NS, note="ann")
    assert locks.next_holders.direct("x", []) == [Holder(lease, "ann")]
    locks.enter.direct("x", TTL_NS, note="bob")
    with pytest.raises(NotYet):
        locks.next_holders.direct("x", [lease])
    pass_time(locks, 10)
    assert locks.next_holders.direct("x", [lease]) == []


# -- queues


def test_jobs_and_workers_are_fifo() -> None:
    jobs = Queue()
    first, nothing = jobs.take.direct(TTL_NS)
    second, _ = jobs.take.direct(TTL_NS)
    assert nothing is None
    with pytest.raises(NotYet):
        jobs.job_of.direct(first)
    assert [jobs.put.direct(value) for value in (b"a", b"b", b"c")] == [1, 2, 3]
    assert jobs.job_of.direct(first) == Job(1, b"a", 1)
    assert jobs.job_of.direct(second) == Job(2, b"b", 1)
    assert jobs.count.direct() == Jobs(waiting=1, taken=2)
    assert jobs.done.direct(first)
    assert not jobs.done.direct(first), "once"
    assert jobs.take.direct(TTL_NS, wait=False)[1] == Job(3, b"c", 1)
    assert jobs.take.direct(TTL_NS, wait=False) == (0, None)


def test_job_of_dead_worker_is_redelivered_first() -> None:
    jobs = Queue()
    for value in (b"a", b"b", b"c"):
        jobs.put.direct(value)
    gone, _ = jobs.take.direct(TTL_NS)
    lazy, _ = jobs.take.direct(2 * TTL_NS)
    pass_time(jobs, 10)
    assert not jobs.done.direct(gone)
    assert jobs.job_of.direct(gone) is None
    assert jobs.take.direct(2 * TTL_NS)[1] == Job(1, b"a", 2)
    assert end(jobs, lazy)
    assert jobs.take.direct(TTL_NS)[1] == Job(2, b"b", 2)
    assert jobs.take.direct(TTL_NS)[1] == Job(3, b"c", 1)


def test_departed_worker_gets_no_job() -> None:
    jobs = Queue()
    gone, _ = jobs.take.direct(TTL_NS)
    there, _ = jobs.take.direct(TTL_NS)
    end(jobs, gone)
    jobs.put.direct(b"a")
    assert jobs.job_of.direct(there) == Job(1, b"a", 1)
    assert not jobs.done.direct(gone)


def test_unrelated_lease_cannot_finish_job() -> None:
    locks, jobs = Locks(), Queue()
    Objects([locks, jobs])
    lease, _ = locks.enter.direct("x", TTL_NS)
    assert not jobs.done.direct(lease)
    assert locks.is_inside.direct(lease)


# -- barriers


def test_barrier_releases_waiting_parties() -> None:
    barriers = Barriers()
    first, opened = barriers.arrive.direct("b", 2, TTL_NS)
    assert not opened
    with pytest.raises(NotYet, match="1 of 2 are there"):
        barriers.is_through.direct(first)
    last, opened = barriers.arrive.direct("b", 2, TTL_NS)
    assert opened
    assert barriers.is_through.direct(first)
    assert not barriers.arrive.direct("b", 2, TTL_NS)[1], "the next ones wait for each other"
    assert end(barriers, first)
    assert end(barriers, last)
    assert barriers.through == {}


def test_dead_party_leaves_barrier() -> None:
    barriers = Barriers()
    barriers.arrive.direct("b", 3, TTL_NS)
    barriers.arrive.direct("b", 3, 2 * TTL_NS)
    pass_time(barriers, 10)
    assert not barriers.arrive.direct("b", 3, TTL_NS)[1]
    assert barriers.arrive.direct("b", 3, TTL_NS)[1]
    with pytest.raises(ValueError, match="who should come"):
        barriers.arrive.direct("b", 0, TTL_NS)
    barriers.arrive.direct("b", 3, TTL_NS)
    with pytest.raises(ValueError, match="'b' waits for 3, not 2"):
        barriers.arrive.direct("b", 2, TTL_NS)


@pytest.mark.parametrize("kind", [Locks, Queue, Barriers])
def test_no_deadline_without_leases(kind: type[Replicated]) -> None:
    assert Objects([kind()]).next_deadline() is None
