"""The annotations of public callables resolve at run time, because frameworks and validators read them."""

import inspect
from importlib import import_module
from typing import get_type_hints

import pytest

PACKAGES = (
    "",
    ".etcd",
    ".machines",
    ".machines.replicated",
    ".monitoring",
    ".objects",
    ".sim",
    ".sqlite",
)


def public_functions(module):
    """The exported functions, and the public and special methods of the exported classes."""
    for exported in module.__all__:
        thing = getattr(module, exported)
        members = inspect.getmembers_static(thing) if inspect.isclass(thing) else [(exported, thing)]
        for name, member in members:
            function = inspect.unwrap(member.fget if isinstance(member, property) else member)
            is_public = not name.startswith("_") or name.endswith("__")
            if is_public and inspect.isfunction(function) and function.__module__.startswith("totora."):
                yield function


@pytest.mark.parametrize("package", [f"totora{name}" for name in PACKAGES])
def test_annotations_of_public_callables_resolve(package):
    functions = set(public_functions(import_module(package)))
    assert functions
    unresolved = []
    for function in functions:
        try:
            get_type_hints(function)
        except (NameError, TypeError) as error:
            unresolved.append(f"{function.__qualname__}: {error}")
    assert unresolved == []
