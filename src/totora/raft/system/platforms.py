"""Which operating system this is, and the refusal of what Windows cannot do (docs/design/windows.md)."""

import ntpath
import re
import shlex
import sys
from collections.abc import Mapping
from pathlib import Path
from typing import Final
lazy import platform

from ...errors import ConfigurationError

IS_POSIX: Final = sys.platform != "win32"

_FORBIDDEN_IN_NAMES: Final = re.compile(r'[<>:"|?*]')


def processor() -> str:
    """Return the kind of this host's processor as Linux names it, or "" if it is unknown.

    Processors differ in the last bit of some floating-point results, as when SQLite converts a text to a number.
    """
    name = platform.machine().lower()
    return {"arm64": "aarch64", "amd64": "x86_64"}.get(name, name)


def processors_differ(one: str, other: str) -> bool:
    """Whether two results of `processor` are known to differ. An empty one is unknown."""
    return bool(one and other) and one != other


def boot_id() -> str:
    """Return the ID that Linux draws at each boot, or "" on other systems."""
    try:
        return Path("/proc/sys/kernel/random/boot_id").read_text(encoding="ascii").strip()
    except OSError:
        return ""


def posix_refusal(what: str) -> str:
    return f"{what} needs Linux or macOS: on Windows, use WSL or a container"


def require_posix(what: str) -> None:
    """Refuse a feature on Windows, with a ConfigurationError that calls it `what`."""
    if not IS_POSIX:
        raise ConfigurationError(posix_refusal(what))


def command_that_sets(variables: Mapping[str, str]) -> str:
    """Return the line that sets these environment variables in a POSIX shell, or in PowerShell on Windows."""
    if IS_POSIX:
        return "export " + " ".join(f"{name}={shlex.quote(value)}" for name, value in variables.items())
    escaped = {name: value.replace("'", "''") for name, value in variables.items()}
    return "; ".join(f"$env:{name}='{value}'" for name, value in escaped.items())


def portable_source(source: bytes) -> bytes:
    """Convert source code to the line endings of Linux, because Git for Windows ends lines with CR LF.

    On POSIX it stays as it is, because data directories contain fingerprints of the unchanged bytes.
    """
    return source if IS_POSIX else source.replace(b"\r\n", b"\n")


def forbidden_character(path: str) -> str | None:
    """Return a character of this path that file names cannot have on this system, or None.

    This includes the colon on Windows, after which NTFS would write to a hidden stream.
    """
    if IS_POSIX:
        return None
    _, without_drive = ntpath.splitdrive(path)
    found = _FORBIDDEN_IN_NAMES.search(without_drive)
    return found[0] if found else None
