"""Tools that test totora and other Raft implementations as separate processes. Services do not import this package.

- `maelstrom`: a node for Jepsen's Maelstrom, with a linearizable key-value store.
- `maelstrom_clients`: the clients of the `lin-kv` workload, which record their operations and results.
- `maelstrom_cluster`: node processes for Maelstrom's protocol, and a simulated network with faults between them.
- `maelstrom_harness`: runs a node program under faults, and checks its results.
- `maelstrom_messages`: the messages of Maelstrom's protocol for nodes, workload `lin-kv`.
- `maelstrom_network`: sends the datagrams of a node as Maelstrom messages.
"""
