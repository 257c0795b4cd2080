"""Saves and restores the state of a node, compares it with the other replicas, and repairs it.

- `catching_up`: keeps the log that other voters lack, while this node may not send them its snapshots.
- `context`: what the parts that save, compare and repair the state of a node have in common.
- `evidence`: collects and records the evidence on whether a replica agrees with the others.
- `full_comparison`: lets a leader find out that every member has its results and its state, before a version rises.
- `judging`: decides from the evidence what a node may do with its state, and whether it needs a repair.
- `repairing`: replaces a wrong state with that of another member, and keeps the former one.
- `pacing`: decides whether saving the state gives way to commands.
- `replica`: runs the checkpoints, the checksum entries and the auditor of a node, from its start to its stop.
- `saver`: writes the state to a snapshot or a checkpoint, one at a time.
- `saving`: writes checkpoints and the state for backups, and reaches a checkpoint again after a start.
- `verdicts`: owns the quarantine, the mismatch and the dispute of a node.

A *replica* is the whole state of one node. Its *origin* is the saved state with which the node starts.

- A *replay* executes commands that are older than this start of the node. It may have another outcome, for example
  after an edit of the program. A state is *original* if each command has had the effect that was acknowledged.
- A *checksum entry* is an entry with the leader's checksums of results or of its state. A *comparison point* is an
  entry at which every node computes the checksums of its state (`state.apply.checksum_entries`).
- A *view* is what one node has found at a checksum entry. Members send each other their views in *reports*.
- The *holders* of a state are the members that have reached it independently.
- A *loss* is a value that a saved state would not restore. A state with a loss allows no checkpoints.
- The *keeper* is the worker thread that writes snapshots, checkpoints and the audit file.

These words describe a state that may be wrong. Here, in `state.stored` and in `sqlite.methods`, each has only this
meaning. `judging.rights` says what a node may do with such a state.

- *unchecked*: a replay whose outcome is not compared yet.
- *unconfirmed*: a replay or a copy that no evidence shows to be right or wrong. If the node serves it, it is one of these:

  - *doubted*: the state is in memory, and an edited program has replayed it. Its *doubt* is the first such command.
  - *flagged*: the data is on disk. Its *replay flag* is the first such command.

- *foreign*: a record of SQL that a leader with another SQLite or processor has made. Repeating it flags the data.
- *unverified*: flagged, because the node has repeated records of another SQLite, and not only of another processor, or
  has computed the generated columns of an old snapshot.
- *contradicted*: a replay that differs from a checksum entry. If the node has to serve it, that is a *mismatch*.
- *disputed*: members differ, and no majority agrees.
- *outvoted*: a majority has another state. The node is *quarantined* as soon as a restart would know that.
- *halted*: the node applies no further entry, for example because it cannot repeat a record. It is then *unusable*,
  which is the status of any node that refuses calls without a quarantine.
- *waiting*: the node has halted before a new command, because other voters have another Python or SQLite.

A few names in messages and logs are older than this list, and stay for the sake of other releases. A report's
`unconfirmed_index` asks for a comparison point, and its `is_changed` says that a change may explain a difference. Its
`unverified_index`, and the log event `replay_unverified`, concern an unconfirmed replay. The status `verifying` means
that calls wait.

In these three packages, a property or a method whose name is a question changes nothing. A method that both acts and
answers is named by a verb, such as `review_hold`. The simulator checks their invariants (`sim.trust_checks`).

A node's state is replaced when the leader sends a snapshot because the node lags, when an operator asks, or when its
replay is contradicted or stays unconfirmed (`Auditor.need`). Unless the operator names the source, a contradicted or
outvoted state gives way only to one that two members hold, or to one original if a change of the program or of SQLite
explains the difference; an unconfirmed one gives way to the most original member (`repairing.verdict.choose_sources`).
Only `repairing.repair` carries that out, and it first saves the former state in a file (`repairing.replaced`).

A version rises only after all members have confirmed a new comparison. Only an operator removes the record of a
difference.
"""
