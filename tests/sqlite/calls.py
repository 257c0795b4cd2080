"""Counts the calls of Python and built-in functions."""

import gc
from cProfile import Profile


def calls_of(function, *arguments):
    thresholds = gc.get_threshold()
    gc.set_threshold(0)  # The finalizers of other objects would be counted.
    try:
        with Profile() as profile:
            function(*arguments)
    finally:
        gc.set_threshold(*thresholds)
    return sum(each.callcount for each in profile.getstats())
