"""`totora simulate` tests clusters under simulated faults, and replays the runs that fail.

- `command`: `totora simulate`: its options, and the checks of their combinations.
- `runs`: runs a campaign of many seeds, or replays one run.
- `view`: shows violations, progress and a summary.
"""
