"""What `totora call`, `totora export` and `totora import` are built from (docs/guide/data.md)."""
