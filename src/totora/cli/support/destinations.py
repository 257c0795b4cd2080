"""`destination`: checks an output path that the user has given, before the work of a command begins."""

import os
import re
import stat
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path
from typing import Final, Literal, assert_never

from .exits import Failed

type Writing = Literal["create", "replace", "update", "stream", "directory"]
"""How a command writes to an output path, which decides what may exist there already.

create: a complete file gets the name, which must be free.
replace: a complete file gets the name, and may replace an existing one, as with --force.
update: a regular file is read and changed.
stream: the output is written once, from its beginning, so it may also be a pipe or a terminal.
directory: the path gets files, and is created with its parents if necessary.
"""

_DESCRIPTORS: Final = re.compile(r"/dev/fd|/proc/.+/fd")


def destination(name: str | Path, writing: Writing, *, others: Iterable[str | Path | None] = ()) -> Path:
    """Check an output path, and return the path to write to. Raises Failed or OSError if it cannot be used.

    A symbolic link stays as it is, and its target gets the data.

    name: as the user has typed it, because `Path` drops the `./` of `./-` and the slash of `new/`.
    others: the files and directories that the command reads, or writes for another purpose.
    """
    name = os.fspath(name)
    if writing == "directory":
        return _directory(Path(name))
    if name in ("-", ""):
        raise Failed(f"{name!r} is not the name of a file, and this output cannot be printed: give a file")
    found = _status(name)
    if os.path.basename(name) in ("", ".", "..") or (found and stat.S_ISDIR(found.st_mode)):
        raise Failed(f"{name} is a directory: give the name of a file in it")
    if found and not stat.S_ISREG(found.st_mode):
        if writing != "stream" or not (stat.S_ISFIFO(found.st_mode) or stat.S_ISCHR(found.st_mode)):
            raise Failed(f"{name} is no regular file: give the name of one, and copy that afterwards")
        return _writable(Path(name))
    if found and _gets_messages(found):
        raise Failed(
            f"{name} also gets what this command prints: give another file, or do not redirect to it"
        )
    path = _target(name, may_be_descriptor=writing in ("update", "stream"))
    for other in (each for each in others if each is not None):
        is_same = found and os.path.exists(other) and os.path.samefile(name, other)
        if is_same or path.is_relative_to(os.path.realpath(other)):
            raise Failed(f"{name} would change {other}: choose another name")
    match writing:
        case "create" if found:
            raise Failed(f"{name} exists: give --force to replace it")
        case "update" | "stream" if found:
            return _writable(Path(name))
        case "create" | "replace" | "update" | "stream":
            return _writable(path.parent) / path.name
        case _:
            assert_never(writing)


def _status(name: str) -> os.stat_result | None:
    """Return `os.stat` of a path, or None if nothing has this name yet.

    A loop of links, or a name that is too long, raises OSError.
    """
    try:
        return os.stat(name)
    except FileNotFoundError, NotADirectoryError:
        return None


def _gets_messages(found: os.stat_result) -> bool:
    for descriptor in (1, 2):
        with suppress(OSError):
            if os.path.samestat(found, os.fstat(descriptor)):
                return True
    return False


def _target(name: str, *, may_be_descriptor: bool) -> Path:
    """Return the file that a path refers to after all symbolic links. Raises Failed if it cannot be written there.

    The links are followed one at a time, since `realpath` would pass through descriptors such as /dev/fd/1, and through
    directories that do not exist.
    """
    step = name
    while True:
        folder, last = os.path.split(step)
        if not os.path.isdir(folder or "."):
            raise Failed(f"{folder} is not a directory")
        path = Path(os.path.realpath(folder), last)
        if _DESCRIPTORS.fullmatch(str(path.parent)) and not may_be_descriptor:
            # If the file were replaced, the process that has opened this descriptor would still see the old one.
            raise Failed(f"{name} is an open descriptor, which cannot be replaced: give the name of a file")
        if not path.is_symlink():
            return path
        step = os.path.join(path.parent, os.readlink(path))


def _directory(path: Path) -> Path:
    existing = next(each for each in (path, *path.absolute().parents) if os.path.lexists(each))
    if not existing.is_dir():
        raise Failed(f"{existing} is not a directory")
    if existing != path:
        _writable(existing)
    return path


def _writable(path: Path) -> Path:
    if not os.access(path, os.W_OK):
        raise Failed(f"{path} is read-only for this user: choose another place")
    return path
