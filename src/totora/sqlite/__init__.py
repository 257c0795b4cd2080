"""`SqliteMachine`: a state machine whose data is in SQLite (docs/guide/sqlite.md).

- `added_columns`: checks the values that a new column gives to existing rows.
- `adoption`: starts a cluster with the rows of an existing SQLite file.
- `authorizer`: judges the actions of a statement while SQLite compiles it.
- `builds`: what differs between versions and builds of SQLite.
- `checked`: what the connections for the user's SQL have in common, and the one for queries.
- `commands`: executes the statements of commands, and undoes each command that fails.
- `connections`: connections like those of `sqlite3`, whose transactions stay open at the leader.
- `copier`: copies the WAL into the file in another thread, so that no commit has to copy all of it.
- `database`: `Database` and `Cursor`: the part of the interface of `sqlite3` that commands and queries can use.
- `default`: the service of a program that uses only connections.
- `definitions`: checks that a restore can create each table with the same meaning.
- `earlier_cursor`: the cursor of commands that every node executes, before `Rule.SQLITE_CURSORS`.
- `failures`: tells the errors that a statement has on every replica from the failures of one replica's storage.
- `file_check`: checks a file that another build of SQLite has written, before a node uses it.
- `files`: the file of the database: how it is opened, and how another one replaces it in spite of crashes.
- `flushing`: writes what was copied from the WAL to the disk in small steps.
- `foreign_keys`: finds the foreign keys that a script can have broken.
- `functions`: replaces the functions of SQL whose results differ between replicas.
- `hidden_tables`: keeps commands away from the tables that differ between replicas, and that the authorizer must allow.
- `implicit_tables`: finds the tables that SQLite creates by itself, so that the output of `.schema` works as `tables`.
- `kept_cursor`: a cursor that is created outside of calls, and stands for a new one in each.
- `kept_rows`: keeps the unread rows of a cursor, so that no statement is running while a command changes the database.
- `layouts`: the columns of a table, the names of its rowid, and the order of its rows.
- `machine`: the base class of users, which gives a node the methods of `totora.stored`.
- `methods`: classes with `@command` and `@query`, whose commands only the leader executes.
- `migrations`: runs and tries the scripts that create and change the tables.
- `other_members`: the members of `sqlite3.Connection` that execute no statements, and why `db` or a connection refuses them.
- `own_tables`: the tables that totora keeps beside those of the user, so that one transaction changes both.
- `parallel_connection`: the connection of a query that runs beside commands.
- `plain_file`: writes saved rows as a SQLite file without anything of totora.
- `query_pool`: gives a connection to each query that runs beside commands.
- `read_only`: reads a database of another program or of a stopped node, and leaves it as it is.
- `reading`: reads all rows, in an order and an encoding that do not depend on the file.
- `counters`: notices a counter of AUTOINCREMENT that reaches the largest rowid.
- `damage`: checks whether the committed data is damaged, after a statement has said so.
- `stored_expressions`: keeps the clock and random numbers out of checks, indexes and generated columns.
- `rowids`: notices a command that stores the largest rowid.
- `scripts`: the scripts of a program that create its tables, and change them for later versions.
- `snapshots`: the parts of a snapshot, and how a new database is built from them.
- `sql_text`: reads the text of SQL: splits scripts, and finds the statements that an authorizer of SQLite cannot judge.
- `store`: an open database, with its transactions, its migrations and its connections.
- `temporary_files`: gives SQLite a place for its temporary files if the host has none.
- `user_version`: keeps the `PRAGMA user_version` of an application in a table.
- `automerge`: keeps full-text tables from merging their indexes at a commit.
- `virtual_tables`: which virtual tables are allowed, and the ordinary tables in which they keep their data.
- `watchdog`: interrupts the SQL of a query for which nobody waits any more.
"""

from .connections.database import SqlDatabase
from .database import Cursor, Database
from .machine import SqliteMachine

__all__ = ["Cursor", "Database", "SqlDatabase", "SqliteMachine"]
