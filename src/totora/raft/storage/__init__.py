"""Stores the log, the hard state and snapshots. Files are accessed only through the `Disk` port.

- `audit`: what a node has found out about its own state, in the file `AUDIT`.
- `checkpoints`: snapshots of the state machine that replace no part of the log.
- `closing`: the file CLOSED, which saves a start from reading the newest segment.
- `etcd_files`: recognises the files of etcd, so that they are neither changed nor reported as damaged.
- `file_names`: tells the files of a node from those that other programs keep in its data directory.
- `identity`: the identity of a data directory.
- `memory`: storage in memory, for a node without a data directory.
- `reading`: reads verified batches from the segments of a log, and searches them for damage.
- `record`: the records of which a segment consists.
- `recovery`: opens a log: finds its segments, reads their content, and finds the beginning of a torn tail.
- `reserve`: prepares the file for the next segment before it is needed.
- `room`: shares a nearly full disk between committed entries and the files that can wait.
- `scripts`: the checksums of the scripts that have built the tables of a `SqliteMachine`, in the file `SCRIPTS`.
- `segment`: one file of the log, with a header block, records, and a footer once it is sealed.
- `snapshot_format`: the format of a snapshot file: a header, parts, and an end block.
- `snapshots`: snapshot files.
- `store`: the interface between a node and its storage.
- `summary_files`: the snapshot files of a log without a state machine, which contain only the summary of the log, and a
  copy of the oldest one.
- `wal`: the write-ahead log.

Words of this package:

- The *hard state* is the current term and the vote.
- A segment is *sealed* once it has its footer. A *torn tail* is what a crash has left of an unfinished write.
- A *mark* is a record without data, which says that all earlier records are synced.
- The *salt* is a random number of each segment, with which each of its records begins.
- The *reserve* is the prepared file for the next segment. The *active* segment is the one that is being written.
  `Room.reserve_bytes` is something else: the free space that a state machine on disk keeps.
- The *sparse index* of a segment has the file offsets of some of its batches.
- A *label* is the first part of a checkpoint, which says where its state comes from.
- A *shortage* is a lack of disk space or file descriptors.
- A *stored machine* is a state machine that keeps its data on disk.
"""
