"""Keeps the state machine of a node in step with its log.

- `apply`: executes committed entries and queries on the state machine.
- `earlier_releases`: what a node does only for peers and data directories of the first release.
- `fingerprint`: inspects the user's program: its fingerprint, and its use of clocks and random numbers.
- `observers`: the parts of a node that act after entries are applied.
- `replica`: saves and restores the state of a node, compares it with the other replicas, and repairs it.
- `stored`: the parts of a node that differ for a stored machine.
- `supervision`: supervises code of users that may be slow, never end, or end its process.

An observer that has work is registered. The simulator checks this.
"""
