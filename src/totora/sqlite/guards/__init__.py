"""Refuses or replaces whatever could differ between replicas, with one cause in each module.

- `added_columns`: checks the values that a new column gives to existing rows.
- `authorizer`: judges the actions of a statement while SQLite compiles it.
- `automerge`: keeps full-text tables from merging their indexes at a commit.
- `counters`: notices a counter of AUTOINCREMENT that reaches the largest rowid.
- `definitions`: checks that a restore can create each table with the same meaning.
- `functions`: replaces the functions of SQL whose results differ between replicas.
- `hidden_tables`: keeps commands away from the tables that differ between replicas, and that the authorizer must allow.
- `rowids`: notices a command that stores the largest rowid.
- `stored_expressions`: keeps the clock and random numbers out of checks, indexes and generated columns.

A *refusal* is the message that says why a statement is not allowed. The *inner tables* of a virtual table hold its
data. A *counter* is a row of `sqlite_sequence`. A *single insert* is a statement that adds at most one row.
"""
