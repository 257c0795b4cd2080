"""Finds the use of clocks and random numbers in commands, for the simulator and for development.

- `callers`: finds the frame of the user's code for which a library does something.
- `checking`: what the simulator and `totora run --dev` need to find mistakes in replicated objects.
- `interception`: intercepts real clocks and random numbers, for tests and development.

Words:

* A *source* is a function that reads a clock or draws random numbers. A *place* is a reference to a source.
* A *listener* is asked about each call of a source. To object, it returns a *report*, which is a callback.
* A *side* is what the plug-in of the replicated objects implements for one layer of the library.
"""
