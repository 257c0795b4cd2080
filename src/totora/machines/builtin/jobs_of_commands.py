"""Adds a job to a queue as a part of a transactional command: `queue.put.direct(job)`."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from ...errors import ConfigurationError, EntryTooLarge
from ..classes.context import Context
from ..classes.metadata import Group
from ..store.changes import JobAdded
from ..transactions.transaction import at_commit, staged, writing
from .delays import Delays
from .queues import Job

JOB_BYTES_MAX: Final = 1 << 20


def put_in_transaction(delays: Delays, encode: Callable[[], bytes], delay_ns: int) -> int:
    """Reserve an ID, and add the job when the current transaction succeeds. Returns the ID.

    delays: those of the queue that the command names. The job goes to the queue with that name on the executing node, which is
        another object if a test runs several nodes in one process.
    """
    name = delays.queue.__totora__.name
    transaction = writing(f"{name}.put")
    if transaction is None:
        raise ConfigurationError(
            f"{name}.put.direct works only within a command of a Transactional class: elsewhere call {name}.put without .direct"
        )
    if transaction.group is not None:
        delays = _in_group(transaction.group, delays)
    queue, value = delays.queue, encode()
    if len(value) > JOB_BYTES_MAX:
        raise EntryTooLarge(len(value), JOB_BYTES_MAX, "the job of a command")
    own = transaction.own
    if own is not None and not own.is_adopted and queue.__totora__.is_adopted:
        # No worker can take the job of a unit test, and the queue of a service must not keep it.
        return next(own.test_jobs)
    counter = staged(queue, ("last",))
    job = Job(counter.last + 1, value)
    if delay_ns:
        Context(delays).after(delay_ns / 1e9, delays.release, job.id)
    counter.last = job.id
    at_commit(JobAdded(queue.__totora__.name, job.id, value, delay_ns > 0), queue.insert, job, delay_ns > 0)
    return job.id


def _in_group(group: Group, delays: Delays) -> Delays:
    """Raises ConfigurationError, InvalidRequest or VersionTooNew if the queue does not exist there now."""
    found = group.objects.get(delays.__totora__.name)
    if not isinstance(found, Delays):
        name = delays.queue.__totora__.name
        raise ConfigurationError(f"this node has no queue {name!r}: add it to the objects of the service")
    group.stored.require_available(f"{found.queue.__totora__.name}.put")
    return found
