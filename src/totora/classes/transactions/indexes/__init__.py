"""Declared indexes of tables. Each node derives them from its rows (docs/design/transactions.md#indexes)."""
