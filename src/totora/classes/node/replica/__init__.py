"""What objects add to the comparison of replicas and to upgrades.

- `confirmation`: lets a leader find out that a majority has the same state as itself.
- `migration_run`: runs the migrations of a `TentativeMigration` in a thread, and ends them when their time is over.
- `tentative_migration`: runs migrations before the log has their version, and can take them back.
"""
