"""Requests of this process and of clients, on their way to the engine and the state machine.

- `backup_check`: compares the data of a stored machine with that of the members, before a backup copies it.
- `backups`: chooses the snapshot, the checkpoint and the entries that a backup of this node consists of.
- `client_access`: keeps clients with restricted rights away from the node's own port, which gives access to everything.
- `comparisons`: the leader has all members compare their states, because an operator asks for it.
- `flushing`: decides when the requests that a node has collected go to the engine.
- `requests`: all requests to a running node, of this process and of clients, on their way to the engine.
- `running_queries`: tells clients which of their queries this node is executing.
- `salvage`: serves backups at a node whose data directory was deleted.
- `serving`: requests that clients send to a node.
- `statements`: takes the steps of open SQL transactions to the leader.
"""
