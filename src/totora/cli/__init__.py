"""The command line: `totora`, with the extra `cli`.

- `__main__`: `python -m totora.cli`.
- `classes`: the commands for transactional and plain classes, and for the ready-made objects.
- `commands`: the table of commands.
- `demo`: `totora demo`.
- `etcd`: `totora etcd`: translates the configuration of etcd into a node that serves its API.
- `inspection`: decodes the log of a cluster for people, for `totora log`.
- `main`: the entry point of the command `totora`.
- `simulate`: `totora simulate`.
- `sql`: what `totora sql` is built from, and the import and export of SQLite files.
- `supervision`: starts, watches and stops the user's child processes and leader task.
- `support`: what the commands are built from: options, input, output and exit codes.
"""
