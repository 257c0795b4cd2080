"""Reads the globals of a module so that the first use of a lazy import, which is new in Python 3.15, changes nothing.

An import with the keyword `lazy` may be circular or optional. So only its source counts, as for an import in a function.
An ordinary import that `__lazy_modules__` or an option of Python has postponed is completed, because it must count as in
a process that does not postpone it.
"""

from __future__ import annotations

import sys
import types
from collections.abc import Iterable
from contextlib import suppress
from importlib import import_module
from typing import Any, Final

from .imports import lazy_imports_in

_NOT_FOLLOWED: Final = object()
_PLACEHOLDER: Final = getattr(types, "LazyImportType", None)


def settled_globals(names: Iterable[str], scope: dict[str, Any], source: bytes) -> dict[str, object]:
    """Those of these names that the module with this scope and this source has."""
    with_keyword = lazy_imports_in(source).names
    found: dict[str, object] = {}
    for name in names:
        with suppress(Exception):  # The program gets the error of an import when it uses the name.
            if name in scope and name in with_keyword:
                found[name] = _NOT_FOLLOWED
            elif name in scope:
                found[name] = value = scope[name]
                if type(value) is _PLACEHOLDER:
                    # Store it as a use does. Otherwise `from .price import price` would leave the module there.
                    found[name] = scope[name] = value.resolve()
            elif "__path__" in scope and _is_postponed(submodule := f"{scope['__name__']}.{name}"):
                found[name] = import_module(submodule)  # `import a.b` leaves no placeholder in `a`.
    return found


def _is_postponed(module: str) -> bool:
    """For `import a.b.c`, Python does not list `a.b`."""
    return any(f"{each}.".startswith(f"{module}.") for each in tuple(getattr(sys, "lazy_modules", ())))
