"""Runs timers at the leader.

- `held_timers`: hides the due timers that are paused or wait for a stuck check, so that the others pass them.
- `timer_arguments`: finds the due timers whose arguments this release rejects or changes.
- `timer_runner`: appends an entry for each timer that is due, while this node leads.

A *round* is one proposal that fires due timers. A timer is *held* while it is paused or waits for a check of arguments,
and *set aside* while it waits for a leader with another release. Both kinds are *hidden*: this process skips them when
it looks for due timers.
"""
