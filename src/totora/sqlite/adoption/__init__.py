"""Starts a cluster with the rows of an existing SQLite file (docs/guide/move-sqlite.md).

The definitions come from `tables`, and only the rows from the file. So a cluster never has a definition that a script could
not create, and an edit of `tables` corrects one, which in the file would mean copying its table.
If the application owns the schema, the file's definitions get the same checks, and its foreign keys are not checked.

- `adopting`: the steps from the file to an open machine.
- `intact`: checks the file for damage.
- `later_failures`: finds the definitions that are accepted, but fail when a command uses them.
- `losses`: finds what a file has besides its definitions and rows, if the cluster behaves differently without it.
- `node_file`: recognizes the database of a node, from which a cluster can start if the log is lost.
- `report`: what the checks have found.
- `rows`: copies the rows, and finds those that are refused.
- `schemas`: reads the definitions of the file and of `tables`, and compares them.
"""
