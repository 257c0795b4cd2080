"""The state machines behind `totora.objects`.

- `barriers`: state machine of barriers: a process waits at a barrier until a given number of processes have arrived.
- `claims`: state machine of claims: a delivery counts only if its worker has received the job.
- `dead_letters`: state machine of the jobs that a queue no longer delivers.
- `delays`: state machine of delayed jobs.
- `dictionary`: state machine of a dictionary.
- `endings`: state machine of the deliveries that have ended without the job being done.
- `idle_prefixes`: lets a watch skip the changes of other keys, even if the history no longer has them.
- `jobs_of_commands`: adds a job to a queue as a part of a transactional command: `queue.put.direct(job)`.
- `leases`: a process loses what it holds if it does not renew its lease in time.
- `locks`: state machine of locks.
- `plain`: state machines of a counter and a set.
- `queues`: state machine of a job queue.
- `set_aside`: state machine of the jobs that wait for a worker with another release.

A *delivery* gives a job to a worker. The *age of the log* is the replicated clock by which leases and keys expire.
"""
