"""`read="local"`: a client process reads the file of its host's node itself (docs/design/local-reads.md).

A *worker* is any process with such a connection. A *confirmation* is the node's answer that its file has every entry that was
committed before the question. A *reader* is a worker's read-only connection, which the pool *lends*. A *block* is a
place in the program where a transaction begins. A read that *falls back* takes the way that it would take without the
option.

- `blocks`: which blocks of GET requests have lost a race, and so take the write lock first.
- `confirmer`: the node's side, which gives or refuses confirmations. A client never loads it.
- `freshness`: which confirmation a read needs.
- `node_socket`: the worker's end of the socket.
- `pool`: the readers of a process, their time limits, and their end at a fork or in doubt.
- `protocol`: the socket in the data directory, and its messages.
- `reader`: a worker's connection to the file.
- `route`: the local reads and snapshots of one connection.
"""
