"""One table in SQLite: with totora, with PySyncObj, and without replication. Each module runs as a process."""
