"""Tests totora as separate processes, with the protocol of Jepsen's Maelstrom (docs/design/testing.md).

- `clients`: the clients of the `lin-kv` workload, which record their operations and results.
- `cluster`: node processes for Maelstrom's protocol, and a simulated network with faults between them.
- `harness`: runs a node program under faults, and checks its results.
- `messages`: the messages of Maelstrom's protocol for nodes, workload `lin-kv`.
- `network`: sends the datagrams of a node as Maelstrom messages.
- `node`: a node for Maelstrom, with a linearizable key-value store.
"""
