"""Finds the use of clocks and random numbers in commands, for the simulator and for development.

- `callers`: finds the frame of the user's code for which a library does something.
- `checking`: what the simulator and `totora run --dev` need to find mistakes in replicated objects.
- `interception`: intercepts real clocks and random numbers, for tests and development.
"""
