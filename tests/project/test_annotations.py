"""The annotations of public callables resolve at run time, because frameworks and validators read them."""

import inspect
from importlib import import_module
from typing import get_type_hints

import pytest

from tests.released.interface import MODULES
from totora.ports import Observer

pytestmark = pytest.mark.slow

NEED_THE_CORE = {Observer.opened, Observer.stepped}
"""Their annotations name the consensus core, which clients must not load with `totora.ports`."""


def public_functions(module):
    """The exported functions, and the public and special methods of the exported classes."""
    for exported in getattr(module, "__all__", [name for name in vars(module) if not name.startswith("_")]):
        thing = getattr(module, exported)
        members = inspect.getmembers_static(thing) if inspect.isclass(thing) else [(exported, thing)]
        for name, member in members:
            member = member.__func__ if inspect.ismethod(member) else member
            function = inspect.unwrap(member.fget if isinstance(member, property) else member)
            is_public = not name.startswith("_") or name.endswith("__")
            if is_public and inspect.isfunction(function) and function.__module__.startswith("totora."):
                yield function


@pytest.mark.required
@pytest.mark.parametrize("module", MODULES)
def test_annotations_of_public_callables_resolve(module):
    functions = set(public_functions(import_module(module)))
    assert functions
    unresolved = []
    for function in functions - NEED_THE_CORE:
        try:
            get_type_hints(function)
        except (NameError, TypeError) as error:
            unresolved.append(f"{function.__qualname__}: {error}")
    assert unresolved == []
