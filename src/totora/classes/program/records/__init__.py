"""Exports and imports of records, as far as nodes take part in them (docs/design/transactions.md#export-import-and-undo)."""
