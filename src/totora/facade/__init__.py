"""`Node`, `Client`, `Service` and `RaftNode`, which put the log and a state together.

- `channels`: starts a node with channels for requests and responses, for threads and any event loop.
- `cleanups`: tasks that give back locks and jobs.
- `client`: `Client`, for processes that use a cluster and are not members.
- `delayed`: keeps commands in call order while one of them needs an answer of the cluster first.
- `leader_calls`: sends the commands and entries of a `leading()` block.
- `lifecycle`: starts and stops a node or client.
- `local_queries`: prepares the queries that a node passes to its own custom state machine.
- `log_api`: requests to the log that `Node` and `Client` share.
- `machine_api`: commands and queries for the state machine, which `Node` and `Client` share.
- `node`: one member of a cluster, for asyncio and for threads.
- `own_io`: a call sends its request and reads the answer in its own thread, or on its own event loop.
- `plugin`: what a `Node` or `Client` needs of a `Plugin` to send the calls of replicated objects.
- `service`: a client that connects at its first call.
- `used_machines`: refuses a state machine in memory that another node has got.
- `value_decoder`: decodes the results of commands and queries.

Words:

* The *backend* of a node or client carries out its requests. Its *portal* passes calls from other threads to its loop.
* A *group* has the entries or commands that are sent as one request.
* During a *loan*, an idle client lets its callers use its socket from their own threads.
* A *side* is what the plug-in of the replicated objects implements for one layer of the library.
"""
