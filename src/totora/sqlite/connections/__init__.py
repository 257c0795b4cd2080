"""Connections like those of `sqlite3`, whose transactions stay open at the leader (docs/design/sqlite-connections.md).

- `connection`: the members of `sqlite3.Connection`, and its rules for the beginning and the end of a transaction.
- `controls`: parses the statements that concern the connection itself, such as BEGIN and PRAGMA.
- `cursor`: the members of `sqlite3.Cursor`, with converters and factories.
- `database`: `SqlDatabase`, the class that accepts the SQL of clients.
- `dialect`: the SQLAlchemy URL `sqlite+totora://`.
- `execution`: executes the statements of the open transaction in the machine's thread, and makes its entry.
- `link`: takes reads, writes and transactions from any thread or event loop to the node or client.
- `pragmas`: the options of a connection, and the statements that take the place of other PRAGMAs.
- `runtime`: connects the leader's side to a node.
- `statements`: a statement and its answer.
- `steps`: what a client and the leader exchange during a transaction.
- `transaction`: the client's side of one transaction: its steps, its repetition and its commit.
- `turns`: the leader's side: which transaction is open, and for how long.
"""
