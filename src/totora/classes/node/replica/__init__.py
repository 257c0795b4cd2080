"""The leader's checks of replicated objects: whether the members share its state, and whether migrations succeed.

- `confirmation`: lets a leader find out that a majority has the same state as itself.
- `migration_run`: runs the migrations of a `TentativeMigration` in a thread, and abandons them at the time limit.
- `tentative_migration`: runs migrations before the log has their version, and can take them back.
"""
