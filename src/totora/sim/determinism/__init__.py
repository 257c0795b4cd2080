"""Detects state machines that depend on clocks, random numbers or the order of sets.

- `guard`: detects real clocks and unseeded random numbers, which make replicas or two runs with the same seed differ.
- `instrumentation`: adds checks for the order of sets to state machines, and to the user's own code that they use.
- `set_order`: detects code that depends on the order of a set.
"""
