"""Which operating system this is, and the refusal of what Windows cannot do (docs/design/windows.md)."""

from __future__ import annotations

import shlex
import sys
from collections.abc import Mapping
from typing import Final

from ...errors import ConfigurationError

IS_POSIX: Final = sys.platform != "win32"


def posix_refusal(what: str) -> str:
    return f"{what} needs Linux or macOS: on Windows, use WSL or a container"


def require_posix(what: str) -> None:
    """Raises ConfigurationError on Windows. what: the subject of its message."""
    if not IS_POSIX:
        raise ConfigurationError(posix_refusal(what))


def command_that_sets(variables: Mapping[str, str]) -> str:
    """The line that sets these environment variables in a POSIX shell, or in PowerShell on Windows."""
    if IS_POSIX:
        return "export " + " ".join(f"{name}={shlex.quote(value)}" for name, value in variables.items())
    escaped = {name: value.replace("'", "''") for name, value in variables.items()}
    return "; ".join(f"$env:{name}='{value}'" for name, value in escaped.items())
