"""Exports and imports of records, as far as nodes take part in them
(docs/appendix/design/transactions.md#export-import-and-undo).

- `exports`: the states that clients are reading from this node.
- `lacked`: what an export leaves out, because its release lacks a part of the stored data.
- `records`: the queries of `totora export`, and the commands of `totora import` and `undo`.
- `sources`: a part of the state that consists of records, such as a table or a `Dict`.
- `uploads`: the pieces of imports that exceed an entry.

A *record* is an encoded key with its value. A *piece* is a chunk of data that is too large for one entry or answer.
"""
