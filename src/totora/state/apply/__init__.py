"""Executes committed entries and queries on the state machine.

- `applier`: executes committed entries on the state machine, in the order of the log, each once after a start.
- `batches`: applies one batch of calls.
- `call_gate`: admits commands and queries to a state machine, lets them wait, or refuses them.
- `calls`: commands that wait for their results, and queries that wait for an answer.
- `checksum_entries`: the checksums that a leader writes to the log.
- `committed`: provides an applier with the next committed batches, from memory or from storage.
- `failures`: decides whether the error of a command becomes its outcome, or stops the node.
- `local_machine`: the state machine of a node and what is known about it.
- `long_calls`: names a call of the state machine while it blocks the event loop, because it may never end.
- `machine_state`: saves and restores a state machine, together with its time and its latest results.
- `migration`: takes a state machine to the version and the rules of a batch.
- `parked`: the queries that raised `NotYet`, until a change may answer them or their deadline passes.
- `parts`: writes the parts of a snapshot in small pieces.
- `progress`: what the parts that apply the log share: their `Progress`, and the `Surroundings` of the node.
- `query`: a query that a node has accepted, with its caller, its wait, and the kinds that decide where it runs.
- `query_runner`: runs the queries of a state machine, one at a time and step by step.
- `query_scheduler`: decides when the queries of a state machine run, so that neither they nor the commands starve.
- `query_source`: what queries in threads need from a state.
- `runs`: lets an applier replay consecutive batches of commands in one pass.
- `stages`: the stages of an applier.
- `threaded_queries`: runs the queries that may be slow, on a version of the state.
- `timekeeping`: the time of a state machine, which is the age of the log.

Nothing else uses a state machine between the steps of a long operation, except queries on an earlier version.

Words:

* A *slice* is the work of the applier in one callback of the event loop. It can end after each *step*, which is a
  command or a part of a long one.
* A *portion* has committed entries that no caller waits for, which a follower collects briefly and applies together.
* The applier *passes* an entry that has no command. It *enters* a batch by giving the state machine its rules, version
  and time.
* Calls are *held* at the gate while the node verifies its state. That is not the *hold* of a release.

A snapshot consists of *parts*, which are written in chunks, called *pieces*. The *rules* of a batch are its feature
level.

A state is *lent* while another thread tries migrations on it. A query is *parked* while it waits for a change, and
*pinned* if it reads data without earlier versions, so that commands must wait for it.
"""
