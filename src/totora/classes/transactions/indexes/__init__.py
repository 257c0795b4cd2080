"""Declared indexes of tables. Each node derives them from its rows (docs/appendix/design/transactions.md#indexes).

- `cursors`: an entry of an index with a checksum, as text that can go into a URL.
- `declaration`: an index in the body of a class.
- `definitions`: the indexes of one table, and how their entries follow from the bytes of a row.
- `entries`: the contents of all indexes of one `Rows`, which keeps them up to date and copies them with itself.
- `index`: the records of a table in the order of some of their fields, and `Page`: a part of them.
- `ordering`: turns the values of fields into bytes with the same order.
- `own_changes`: the entries as one command sees them, with its own changes.
- `sorting`: sorts the entries of an index in pieces.
- `unique`: refuses new duplicates in unique indexes, and finds existing ones.

Here an *entry* is the sort key of one row in one index. Its *head* holds the indexed fields, and the key of the row
follows. Both are *packed*: encoded as bytes that sort like the values.

A node decodes only the indexed fields, without code of the user. A build sorts in portions, because one large sort
would keep the interpreter's lock and cause an election.

Only an agreed type can change what a stored row means. If that concerns an indexed field, the node builds new indexes
as a part of applying that entry.
"""
