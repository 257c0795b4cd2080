"""Errors of a state machine that are caused by its host. Other replicas do not get them, so they are never a result."""

from __future__ import annotations

import errno
from typing import Final

from ...errors import LocalFailure

__all__ = ["is_local"]

LOCAL_RULES: Final = 4
"""The first rules by which errors of the disk are local."""

CAUSES_MAX: Final = 8

_CODES: Final = (errno.ENOSPC, errno.EDQUOT, errno.EIO, errno.EROFS, errno.EMFILE, errno.ENFILE, errno.ENOMEM)
_SQLITE: Final = ("SQLITE_FULL", "SQLITE_IOERR", "SQLITE_CORRUPT", "SQLITE_CANTOPEN")


def is_local(error: BaseException, rules: int) -> bool:
    """Whether this error, or one that it was raised from, must stop the node."""
    if rules < LOCAL_RULES:
        return isinstance(error, MemoryError | LocalFailure)
    for _ in range(CAUSES_MAX):
        if (
            isinstance(error, MemoryError | LocalFailure)
            or (isinstance(error, OSError) and error.errno in _CODES)
            or str(vars(error).get("sqlite_errorname")).startswith(_SQLITE)
        ):
            return True
        if error.__cause__ is None:
            break
        error = error.__cause__
    return False
