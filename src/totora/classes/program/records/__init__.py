"""Exports and imports of records, as far as nodes take part in them (docs/design/import.md)."""
