"""Bugs in what is held for a time: leases, and the locks, queues and barriers that stand on them."""

from typing import Final

from tests.mutants.bug import Bug
from totora.classes.ready_made.barriers import Barriers
from totora.classes.ready_made.claims import Claims
from totora.classes.ready_made.leases import Leases
from totora.classes.ready_made.locks import Locks
from totora.classes.ready_made.queues import Queue
from totora.objects.acquiring import Acquisition
from totora.objects.holding import Lease, LeaseKeeper

__all__ = ["BUGS"]

BUGS: Final = (
    Bug(
        "lease_ends_early_after_a_snapshot",
        "A lease ends at one place of the log on all replicas.",
        "design/reads.md#replicated-clock",
        [
            (
                Leases.prepare,
                "self._deadlines = Deadlines(self.ends)",
                (
                    "self._deadlines = Deadlines(self.ends)\n"
                    "    for lease in self.ends: self._deadlines.put(lease, self.ends[lease] - self.ttls[lease] // 2)"
                ),
            )
        ],
        tests=["test_restored_replica_behaves_identically"],
        workload="holding",
    ),
    Bug(
        "sign_of_life_not_heard",
        "A lease lasts for as long as its owner is heard of.",
        "Gray and Cheriton 1989",
        [(Leases._renew, "self._deadlines.put(lease, self.log_age_ns + self.ttls[lease])", "pass")],
        tests=["test_lease_expires_without_renewal"],
        workload="holding",
    ),
    Bug(
        "lease_counted_from_the_answer",
        "Who holds a lease counts it from before it asked.",
        "Gray and Cheriton 1989",
        [
            (Acquisition._attempt, "since_ns, self.what)", "clock.now_ns(), self.what)"),
            (LeaseKeeper._renew, "lease.renewed(now_ns)", "lease.renewed(clock.now_ns())"),
        ],
        tests=["test_lease_counts_from_the_request"],
        workload="holding",
    ),
    Bug(
        "lease_counted_twice_as_long",
        "Who holds a lease knows that it is over before anybody else has what it held.",
        "Gray and Cheriton 1989",
        [(Lease.renewed, "self.ttl_ns * 4 // 5", "self.ttl_ns * 2")],
        tests=["test_lease_counts_from_the_request"],
        workload="holding",
    ),
    Bug(
        "last_one_first",
        "A lock goes to whoever came first, so that tokens rise.",
        "fencing tokens",
        [(Locks.lease_ended, "self._queues[name].popleft()", "room.waiting.popitem()")],
        tests=["test_lock_is_fifo"],
        workload="holding",
    ),
    Bug(
        "one_place_too_many",
        "So many are inside at a time, and no more.",
        "appendix/design/timers.md#leases-for-locks-elections-and-jobs",
        [(Locks.lease_ended, "len(room.inside) < room.limit", "len(room.inside) <= room.limit")],
        tests=["test_lock_is_fifo"],
        workload="holding",
    ),
    Bug(
        "job_given_to_all_who_wait",
        "A job is given to one worker at a time.",
        "appendix/design/timers.md#leases-for-locks-elections-and-jobs",
        [(Queue._assign_jobs, "jobs.popleft()", "jobs.first()")],
        tests=["test_jobs_and_workers_are_fifo"],
        workload="holding",
    ),
    Bug(
        "job_dies_with_its_worker",
        "A job ends by being done alone.",
        "appendix/design/timers.md#leases-for-locks-elections-and-jobs",
        [
            (
                Queue.lease_ended,
                "(self.ready if is_passed else self.returned)[job] = None",
                "self.pop(job)",
            )
        ],
        tests=["test_job_of_dead_worker_is_redelivered_first"],
        workload="holding",
    ),
    Bug(
        "job_done_by_whoever_had_it",
        "A worker whose lease has ended has not done the job.",
        "appendix/design/timers.md#leases-for-locks-elections-and-jobs",
        [(Queue.lease_ended, "job = self.taken.pop(lease, None)", "job = self.taken.get(lease)")],
        tests=["test_holders_of_one_machine_share_their_leases"],
        workload="holding",
    ),
    Bug(
        "barrier_opens_for_all_but_one",
        "No participant passes the barrier before all have arrived.",
        "appendix/design/timers.md#leases-for-locks-elections-and-jobs",
        [(Barriers.arrive.function, "if len(gate.arrived) < size:", "if len(gate.arrived) < size - 1:")],
        tests=["test_barrier_releases_waiting_parties"],
        workload="holding",
    ),
    Bug(
        "next_holder_not_woken",
        "A query that has an answer is woken.",
        "design/reads.md#waiting-queries",
        [(Locks._admit, "wake(self, lease)", "pass")],
        violates=["a query that has an answer is woken"],
        tests=["test_no_parked_query_has_an_answer"],
        workload="holding",
    ),
    Bug(
        "request_ends_with_its_caller",
        "A caller that gave up holds nothing.",
        "appendix/design/timers.md#leases-for-locks-elections-and-jobs",
        [
            (
                Acquisition._attempt,
                "self.request(timeout_s)",
                "self.request(min(timeout_s, (until_ns - since_ns) / 1e9))",
            )
        ],
        violates=["a caller that gave up holds nothing"],
        tests=["test_late_result_is_given_back"],
        workload="holding",
    ),
    Bug(
        "unclaimed_delivery_counts",
        "A delivery to a dead worker does not count.",
        "appendix/design/timers.md#leases-for-locks-elections-and-jobs",
        [(Claims.take.function, "self.unclaimed[lease] = None", "pass")],
        violates=["a delivery to a dead worker does not count"],
        tests=["test_dead_workers_use_no_deliveries"],
        workload="holding",
    ),
)
