"""Runs timers at the leader.

- `held_timers`: hides the due timers that are paused or wait for a stuck check, so that the others pass them.
- `timer_arguments`: finds the due timers whose arguments this release rejects or changes.
- `timer_runner`: appends an entry for each timer that is due, while this node leads.
"""
