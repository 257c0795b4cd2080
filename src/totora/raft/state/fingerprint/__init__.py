"""Inspects the user's program: its fingerprint, and its use of clocks and random numbers.

- `callers`: finds the frame of the user's code for which a library does something.
- `imports`: finds the imports in the source of a module.
- `interception`: intercepts real clocks and random numbers, for tests and development.
- `program`: the fingerprint of a state machine and of the code that it refers to.
- `references`: follows the references in users' code without running it.
"""
