"""The source lines of a remote traceback. A message has no source, only a digest of each file after its frame:

    File "shop/stock.py", line 19, in take [source 9f3c51d2a07b44e1]

The receiver shows a line if a module that it has imported has the same digest. So no message can choose another file.
Like `traceback`, this module reads source only through `linecache`.
"""

import linecache
import re
import sys
from collections.abc import Iterator, Sequence
from contextlib import suppress
from functools import lru_cache
from hashlib import blake2b
from itertools import islice
from types import CodeType
from typing import Final

FRAMES_MAX: Final = 8

SOURCE_CHARS_MAX: Final = 256 << 10
"""The length of the longest source file that gets a digest. Compiling more would block the node for too long."""

FILES_MAX: Final = 64
FUNCTIONS_MAX: Final = 1_024
"""The numbers of files and of functions whose digests are cached."""

CANDIDATES_MAX: Final = 8
"""The maximum number of imported files that are searched for the source line of a frame in a remote traceback."""

_MARK: Final = re.compile(r" \[source ([0-9a-f]{16})\]$", re.MULTILINE)
_FRAME: Final = re.compile(r'  File "([^"]{1,1000}\.py)", line ([1-9][0-9]{0,8}), in ')


def mark_of(code: CodeType) -> str:
    """Return the `[source DIGEST]` suffix for a frame of this code, or an empty text if its source is unknown."""
    try:
        return _mark(code.co_filename, code)
    except Exception:
        # A failure here, for example because the stack is nearly full, must not replace the user's error.
        return ""


@lru_cache(maxsize=FUNCTIONS_MAX)
def _mark(file: str, code: CodeType) -> str:
    """Return the suffix with the digest of this file, or an empty text if the file does not compile to `code`.

    A deploy may have replaced the file since it was imported, and the receiver would then show the wrong lines.
    """
    digest, codes = _compiled(file)
    return f" [source {digest}]" if code in codes else ""


@lru_cache(maxsize=FILES_MAX)
def _compiled(file: str) -> tuple[str, Sequence[CodeType]]:
    lines = linecache.getlines(file)
    codes: list[CodeType] = []
    if sum(map(len, lines)) <= SOURCE_CHARS_MAX:
        with suppress(SyntaxError, ValueError):
            codes.append(compile("".join(lines), file, "exec", dont_inherit=True))
    for code in codes:
        codes += (each for each in code.co_consts if isinstance(each, CodeType))
    return _digest(lines), codes


def _digest(lines: Sequence[str]) -> str:
    return blake2b("".join(lines).encode(errors="replace"), digest_size=8).hexdigest()


def without_marks(frames: str) -> str:
    return _MARK.sub("", frames)


def with_source(frames: str) -> str:
    """Add the source line after each frame of a remote traceback, if this process has the same file."""
    shown = frames.split("\n", FRAMES_MAX)
    for position, frame in enumerate(shown[:FRAMES_MAX]):
        if mark := _MARK.search(frame):
            line = _line(place[1], int(place[2]), mark[1]) if (place := _FRAME.match(frame)) else ""
            shown[position] = frame[: mark.start()] + (f"\n    {line}" if line else "")
    return "\n".join(shown)


def _line(path: str, number: int, digest: str) -> str:
    for file in islice(_imported_files(path), CANDIDATES_MAX):
        with suppress(Exception):  # The traceback is still useful without the source line.
            if _digest(lines := linecache.getlines(file)) == digest:
                return lines[number - 1].strip()
    return ""


def _imported_files(path: str) -> Iterator[str]:
    """Yield the files of the imported modules whose path ends with `path`.

    Searching by module name would not do, because one of the two processes may run the module as `__main__`.
    """
    for module in list(sys.modules.values()):
        try:
            # Bypass the module's own attribute lookup, which would make a lazily imported module load.
            file = object.__getattribute__(module, "__dict__")["__file__"]
        except AttributeError, KeyError:
            continue
        if type(file) is str and ("/" + file.replace("\\", "/")).endswith(f"/{path}"):
            yield file
