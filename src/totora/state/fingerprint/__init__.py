"""Computes a fingerprint of the user's program, to notice edits.

- `environment`: adds the versions of Python and SQLite to a fingerprint.
- `imports`: finds the imports in the source of a module.
- `program`: the fingerprint of a state machine and of the code that it refers to.
- `references`: follows the references in users' code without running it.
"""
