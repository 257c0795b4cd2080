"""What `totora sql` is built from, and the import and export of SQLite files.

- `counts`: the number of rows that `totora sql` has changed, if it is known exactly.
- `file_export`: the part of `totora export` that writes the tables of a `SqliteMachine` as a plain SQLite file.
- `file_import`: the part of `totora restore` that makes a member of a new cluster from a SQLite file.
- `input`: reads the text of a script of SQL, in the encodings in which editors and shells save it.
- `output`: what a statement of `totora sql` has returned, as a table or as JSON.
- `script`: checks the statements of `totora sql`, and makes one transaction of them.
"""
