"""Checks that need more than the trace: the memory, disks and state machines of nodes.

- `clocks`: compares the time of each command with the simulated UTC, within the bounds of the guide.
- `data_copy`: what a fault has restored or recovered.
- `derived_state`: checks that the values which a node derives from its log equal a plain recomputation.
- `edited_list`: checks that an edited list of nodes starts no second cluster.
- `kept_log`: checks that no node of a log without a state machine begins its log later than its settings allow.
- `leading`: runs a block of `leading()` on every node, and checks when it runs and which token it gets.
- `new_cluster`: checks a cluster that begins with a restored or recovered data directory.
- `plain_summary`: the summary of a log, computed in the simplest way, as a reference for `LogSummary`.
- `replicas`: compares the results and states of the state machines of all nodes.
- `results`: reports a result that a client would decode as another value than the state machine has returned.
- `snapshots`: finds a snapshot that later commands change, and a `restore` that keeps a part of the former state.
- `stored_state`: checks the derived values in everything that a node writes to its simulated disk.
- `values`: compares the contents of any two values, and names the place where they differ.
- `waiting`: checks that no waiting query has missed the change that answers it, and no part of a node its work.
"""
