"""Requests of this process and of clients, on their way to the engine and the state machine.

- `backups`: chooses the snapshot, the checkpoint and the entries that a backup of this node consists of.
- `flushing`: decides when the requests that a node has collected go to the engine.
- `requests`: all requests to a running node, of this process and of clients, on their way to the engine.
- `salvage`: serves backups at a node whose data directory was deleted.
- `serving`: requests that clients send to a node.
- `state_requests`: the requests whose answers depend on the kind of state.
- `statements`: takes the steps of open SQL transactions to the leader.

A *step* is one request within an open SQL transaction, such as a statement. A *flush* passes the collected requests to
the engine.
"""
