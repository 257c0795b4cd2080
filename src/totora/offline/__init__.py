"""Reads the data of a stopped node, or a backup.

- `backup_format`: the format of a backup.
- `backup`: one file with all data that a cluster had committed up to an entry, and with checksums.
- `code_lines`: a line of the code that `check_upgrade` suggests.
- `download`: copies everything that a running cluster has committed.
- `first_state`: creates the data directory of a cluster that begins with a given state.
- `former_versions`: finds out whether old commands have run with another Python or SQLite.
- `frozen`: reads the data directory of a stopped node without changing it, for inspection and for read-only copies.
- `missing_declarations`: writes the declarations that an edited program lacks.
- `past`: the saved states and the log in a backup or a data directory.
- `plugin`: what `check_upgrade` needs to check replicated objects.
- `points`: turns an index or a time into a point of the history that a data directory or a backup has.
- `rescue`: makes a new cluster from one node, if the quorum is lost for good.
- `restoring`: turns a backup into the data directory of a new cluster.
- `result_changes`: describes how a release changes the results and the snapshot of a machine with `apply`.
- `upgrade_check`: tries a new release of a program on a copy of its data.

A *saved state* is a snapshot or a checkpoint. A *point* is the state after one entry. The *trial node* is the node that
`check_upgrade` starts on a copy of the data. A *declaration*, such as `since=2`, says in which version a program has
changed.
"""
