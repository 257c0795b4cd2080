"""Reads the data of a stopped node, or a backup.

- `code_lines`: a line of the code that `check_upgrade` suggests.
- `first_state`: creates the data directory of a cluster that begins with a given state.
- `missing_declarations`: writes the declarations that an edited program lacks.
- `past`: the saved states and the log in a backup or a data directory.
- `plugin`: what `check_upgrade` needs to check replicated objects.
- `points`: turns an index or a time into a point of the history that a data directory or a backup has.
- `upgrade_check`: tries a new release of a program on a copy of its data.
"""
