"""Adds a job to a queue as a part of a transactional command: `queue.put.direct(job)`."""

from collections.abc import Callable
from typing import Final

from ...errors import ConfigurationError, EntryTooLarge
from ..declaring.context import Context
from ..declaring.metadata import object_name
from ..declaring.names import job_id_in_test
from ..store.changes import JobAdded
from ..transactions.group import Group
from ..transactions.transaction import at_commit, staged, writing
from .delays import Delays
from .queues import Job

JOB_BYTES_MAX: Final = 1 << 20


def put_in_transaction[V](delays: Delays, given: V, encode: Callable[[V], bytes], delay_ns: int) -> int:
    """Reserve an ID, and add the job when the current transaction succeeds. Returns the ID.

    delays: those of the queue that the command names. The job goes to the queue with that name on the executing node, which is
        another object if a test runs several nodes in one process.
    """
    name = object_name(delays.queue)
    transaction = writing(f"{name}.put")
    if transaction is None:
        raise ConfigurationError(
            f"{name}.put.direct works only within a command of a Transactional class: elsewhere call {name}.put without .direct"
        )
    if transaction.group is not None:
        delays = _in_group(transaction.group, delays)
    queue, value = delays.queue, encode(given)
    if len(value) > JOB_BYTES_MAX:
        raise EntryTooLarge(len(value), JOB_BYTES_MAX, "the job of a command")
    if (id := job_id_in_test(transaction, queue)) is not None:
        return id
    counter = staged(queue, ("last",))
    job = Job(counter.last + 1, value)
    if delay_ns:
        Context(delays).after(delay_ns / 1e9, delays.release, job.id)
    counter.last = job.id
    transaction.sends(given)
    at_commit(JobAdded(object_name(queue), job.id, value, delay_ns > 0), queue.insert, job, delay_ns > 0)
    return job.id


def _in_group(group: Group, delays: Delays) -> Delays:
    """Return the group's own `Delays` object with the same name.

    Raises ConfigurationError, InvalidRequest or VersionTooNew if its queue does not exist there now.
    """
    found = group.objects.get(object_name(delays))
    if not isinstance(found, Delays):
        name = object_name(delays.queue)
        raise ConfigurationError(f"this node has no queue {name!r}: add it to the objects of the service")
    group.stored.require_available(f"{object_name(found.queue)}.put")
    return found
