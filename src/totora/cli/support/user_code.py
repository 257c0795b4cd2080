"""Imports the objects of the user, which the command line names as MODULE:NAME."""

from __future__ import annotations

import sys
import traceback
from collections.abc import Iterable
from importlib import import_module
from pathlib import Path
from typing import Any

import click

from ...aio.service import Service
from .exits import Failed

objects_option = click.option(
    "--objects",
    "name",
    metavar="MODULE:NAME",
    required=True,
    help="Your Service, a list of objects, or a function that returns either.",
)


def import_named(name: str) -> Any:
    """Import a value, also from the current directory. A function is called. Raises UsageError, Failed."""
    module, _, attribute = name.partition(":")
    if not module or not attribute:
        raise click.UsageError(f"{name!r} is not MODULE:NAME, as in shop.state:service")
    sys.path.insert(0, "")
    try:
        found = getattr(import_module(module), attribute)
        return found() if callable(found) else found
    except Exception as error:  # The module and the function are those of the user.
        raise Failed(f"{name}: {type(error).__name__}: {error}{_location(error)}") from error


def import_objects(name: str) -> list[Any]:
    """Import a `Service`, a list of objects or a single one. Raises UsageError, Failed."""
    return objects_in(import_named(name))


def objects_in(found: Any) -> list[Any]:
    """The objects in a result of `import_named`."""
    if isinstance(found, Service):
        return list(found.objects)
    return list(found) if isinstance(found, Iterable) else [found]


def _location(error: Exception) -> str:
    """The last line of the traceback that is in the user's project; empty: there is none."""
    for frame in reversed(traceback.extract_tb(error.__traceback__)):
        file = Path(frame.filename)
        if file.is_relative_to(Path.cwd()) and "site-packages" not in file.parts:
            return f" ({file.relative_to(Path.cwd())}, line {frame.lineno})"
    return ""
