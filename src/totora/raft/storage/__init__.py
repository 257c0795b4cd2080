"""Stores the log, the hard state and snapshots. Files are accessed only through the `Disk` port.

- `audit`: what a node has found out about its own state, in the file `AUDIT`.
- `backup`: one file with all data that a cluster had committed up to an entry, and with checksums.
- `backup_format`: the format of a backup.
- `checkpoints`: snapshots of the state machine that replace no part of the log.
- `closing`: the file CLOSED, which saves a start from reading the newest segment.
- `etcd_files`: recognises the files of etcd, so that they are neither changed nor reported as damaged.
- `file_names`: tells the files of a node from those that other programs keep in its data directory.
- `frozen`: reads the data directory of a stopped node without changing it, for inspection and for read-only copies.
- `identity`: the identity of a data directory.
- `memory`: storage in memory, for a node without a data directory.
- `reading`: reads verified batches from the segments of a log, and searches them for damage.
- `record`: the records of which a segment consists.
- `recovery`: opens a log: finds its segments, reads their content, and finds the beginning of a torn tail.
- `rescue`: makes a new cluster from one node, if the quorum is lost for good.
- `reserve`: prepares the file for the next segment before it is needed.
- `restoring`: turns a backup into the data directory of a new cluster.
- `scripts`: the checksums of the scripts that have built the tables of a `SqliteMachine`, in the file `SCRIPTS`.
- `segment`: one file of the log, with a header block, records, and a footer once it is sealed.
- `snapshot_format`: the format of a snapshot file: a header, parts, and an end block.
- `snapshots`: snapshot files.
- `store`: the interface between a node and its storage.
- `summary_files`: the snapshot files of a log without a state machine, which contain only the summary of the log, and a
  copy of the oldest one.
- `wal`: the write-ahead log.
"""
