"""What `totora call`, `totora export`, `totora import` and `totora undo` are built from (docs/appendix/guide/data.md).

The modules use these words:

* A *source* is an attribute of a transactional object, or a `Dict`, `Set` or `Counter`. A *record* is one of its rows
  or values.
* The *mistake* is the set of log entries that the user wants to undo.
* An entry *touches* a record if it assigns, deletes or fetches it. Fetching a mutable row counts, because the log
  cannot tell it from setting a field to the value that it has.
* A *line of the past* is one that `totora export --at` has written.
* *Pieces* are the chunks of data that is too large for one entry or answer.

- `batching`: divides records into batches that fit into an entry.
- `cluster`: a connection to the records of a running cluster, whose types are those of the user's objects here.
- `differences`: the difference between two values in their JSON form, field by field.
- `exporting`: the part of `totora export` that writes the records of objects.
- `former_values`: the value that each record had before each entry of a mistake.
- `history`: the committed log of a cluster, as far back as a backup and the members have it.
- `importing`: checks all lines of a file against the types and the cluster, and then writes them.
- `later_changes`: which records the log has assigned or deleted since a point.
- `line_format`: a record as one line of JSON, and back.
- `line_memory`: the memory that an import needs for a line.
- `methods`: the methods of replicated objects that `totora call` can run.
- `mistake`: the entries that the user wants to undo.
- `omissions`: the data that an export lacks.
- `partial_entries`: the entries of a mistake of which an undo keeps some records, and returns others.
- `past_lines`: decides which lines of `totora export --at` may return to their cluster, and says what that means.
- `plan`: the checked records of an import or an undo, in a temporary database on disk, so that they need no memory.
- `scans`: the entries that have fetched so many rows of a table that the log names only the table.
- `sqlite_columns`: how the keys or values of one type become the cells of an SQL table.
- `sqlite_file`: writes the pages of an export into a new SQLite file, with a table for each source.
- `touches`: the entries that have assigned, deleted or fetched each record since a point, in a temporary database.
- `undo_report`: prints the plan of an undo, as text or as JSON.
- `undo_writer`: writes the plan of an undo while others use the same records.
- `undoing`: decides what happens to each record of a mistake, and then writes that.
- `uniqueness`: finds the planned rows that unique indexes would refuse, and an order in which they accept the others.
"""
