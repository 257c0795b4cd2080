"""Errors of a state machine that are caused by its host. Other replicas do not get them, so they are never a result."""

import errno
from collections.abc import Iterator
from typing import Final, NamedTuple

from ...errors import LocalFailure
from ...rules import Rule

CAUSES_MAX: Final = 8

_CODES: Final = (errno.ENOSPC, errno.EDQUOT, errno.EIO, errno.EROFS, errno.EMFILE, errno.ENFILE, errno.ENOMEM)
_SQLITE: Final = ("SQLITE_FULL", "SQLITE_IOERR", "SQLITE_CORRUPT", "SQLITE_CANTOPEN")
_SQLITE_SHORTAGES: Final = (
    "SQLITE_FULL",
    "SQLITE_CANTOPEN",
    "SQLITE_IOERR_GETTEMPPATH",
    "SQLITE_IOERR_WRITE",
    "SQLITE_IOERR_NOMEM",
)


class Remedy(NamedTuple):
    """The advice for an error that the host of a node has caused.

    text: what an operator should do.
    may_be_of_command: whether the command itself may cause the error, and so stop every node.
    """

    text: str
    may_be_of_command: bool = True


def is_local(error: BaseException, rules: int, outer: BaseException | None = None) -> bool:
    """Whether this error, or one that led to it, is caused by the host, and so must stop the node.

    Other replicas would not get the error, so their states would differ if it counted as the command's result.

    outer: the error that the thread was handling before the command began, which does not count.
    """
    if rules < Rule.LOCAL_FAILURES:
        return isinstance(error, MemoryError | LocalFailure)
    return any(
        isinstance(each, MemoryError | LocalFailure) or is_of_the_disk(each)
        for each in causes_of(error, outer)
    )


def is_of_the_disk(error: BaseException) -> bool:
    """Whether this very error says that a disk is full or damaged, or that the system lacks resources."""
    if isinstance(error, OSError) and error.errno in _CODES:
        return True
    return str(vars(error).get("sqlite_errorname")).startswith(_SQLITE)


def is_shortage(error: BaseException) -> bool:
    """Whether this very error says that there is no place to write, no memory or no descriptor. Stored data may be sound."""
    if isinstance(error, OSError):
        return error.errno in _CODES and error.errno != errno.EIO
    return vars(error).get("sqlite_errorname") in _SQLITE_SHORTAGES


def is_lack_of_space(error: BaseException) -> bool:
    """Whether this very error says that a disk is full. SQLite reports an exceeded quota only as a failed write."""
    code = error.errno if isinstance(error, OSError) else vars(error).get("sqlite_errorname")
    return code in (errno.ENOSPC, errno.EDQUOT, "SQLITE_FULL", "SQLITE_IOERR_WRITE")


def is_locked(error: BaseException) -> bool:
    """Whether this very error says that another program has locked a file of SQLite."""
    return str(vars(error).get("sqlite_errorname")).startswith("SQLITE_BUSY")


def remedy_for(error: BaseException) -> Remedy:
    """Return the advice that lets a node continue after this error.

    Errors that wrap others say little, so the first known cause decides.
    """
    for each in causes_of(error):
        code = each.errno if isinstance(each, OSError) else vars(each).get("sqlite_errorname")
        if is_locked(each):
            return Remedy("stop the program that has locked its file", may_be_of_command=False)
        if isinstance(each, MemoryError) or code in (errno.ENOMEM, "SQLITE_IOERR_NOMEM"):
            return Remedy("free memory")
        if code in (errno.EMFILE, errno.ENFILE):
            return Remedy("raise its limit of open files")
        if code == errno.EROFS or str(code).startswith("SQLITE_READONLY"):
            return Remedy("make its files writable", may_be_of_command=False)
        if code in ("SQLITE_CANTOPEN", "SQLITE_IOERR_GETTEMPPATH"):
            return Remedy("check its limit of open files, and that it can write to its directories")
        if is_shortage(each):
            return Remedy("free disk space")
        if is_of_the_disk(each):
            return Remedy("check its disk and its files for damage", may_be_of_command=False)
    return Remedy("remove the cause")


def causes_of(error: BaseException, outer: BaseException | None = None) -> Iterator[BaseException]:
    """Yield this error and those that led to it.

    outer: an error that was already being handled before. The chain ends without it.
    """
    for _ in range(CAUSES_MAX):
        yield error
        cause = error.__cause__ if error.__suppress_context__ else error.__context__
        if cause is None or cause is outer:
            return
        error = cause
