"""Passes the node of `Service.testing` on to the child processes that `multiprocessing` starts.

A child finds that node through environment variables. With the start method "forkserver", which is the default on
Linux, a child gets the environment that its parent had when it started its first child. So without this
module, a test's child could use the node of an earlier test, or the real cluster.
"""

import os
from collections.abc import Callable
from multiprocessing import current_process
from typing import Final

from ...environment import DEV_NODES, LOCAL_DATA

_NAMES: Final = (DEV_NODES, LOCAL_DATA)

_Values = dict[str, str | None]


class _TestVariables:
    """An object that sets a test's variables when it is unpickled, to the values that they had when it was pickled."""

    def __reduce__(self) -> tuple[Callable[[_Values], _TestVariables], tuple[_Values]]:
        return _adopt, ({name: os.environ.get(name) for name in _NAMES},)


def _adopt(values: _Values) -> _TestVariables:
    """Set the variables in a child. The result passes them on to the children of that child."""
    for name, value in values.items():
        if value is None:
            os.environ.pop(name, None)
        else:
            os.environ[name] = value
    return _TestVariables()


def pass_on_test_variables() -> None:
    """Give each later child the values that this process has for a test's variables at the start of that child.

    This stays in force after the test, because a fork server that began during the test still has its variables.

    `multiprocessing` has no public hook for the start of a child. But each child gets a pickled copy of the private
    dictionary `_config` of its parent, before it imports its target. If a later Python lacks that dictionary, this raises
    KeyError, so that no test runs without the protection.
    """
    vars(current_process())["_config"][__name__] = _TestVariables()
