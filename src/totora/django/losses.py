"""`RollbackFlag`: Django's `needs_rollback`, which the loss of a transaction does not set.

With that flag, the outermost `atomic` would roll back and end normally. Without it, that block tries to commit, which
raises the cause. The flag is not needed to protect a lost transaction, because each of its statements fails anyway.
"""

from __future__ import annotations

import sys
from typing import Final

from ..errors import RaftError

CAUSES_MAX: Final = 256
"""The causes of an exception can form a cycle."""


class RollbackFlag:
    def __init__(self) -> None:
        self.is_set = False
        self.accepted: Exception | None = None
        """A loss after which the program itself has asked for the rollback."""

    def assign(self, value: bool, loss: Exception | None) -> None:
        """Django sets it while it handles an exception, and when it passes it on to an outer block.

        loss: the error that has ended the open transaction, if any.
        """
        if not value or loss is None or loss is self.accepted or not _is_handling(loss):
            self.is_set = value


def _is_handling(loss: Exception) -> bool:
    """Whether the current exception stems from this loss. Any other one would set the flag with a file too."""
    errors = [sys.exception()]
    for error in filter(None, errors):
        # An error is copied when it changes the thread. If the node or client has stopped, the first one says that.
        if (type(error) is type(loss) and error.args == loss.args) or isinstance(error, RaftError):
            return True
        if len(errors) < CAUSES_MAX:
            errors += error.__cause__, error.__context__
    return False
