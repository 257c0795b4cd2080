"""Patches that only save processor time.

They are not in `tests.probe`, because this package also runs with earlier releases of totora on `PYTHONPATH`. For the
same reason, a name that does not exist is skipped.
"""

from __future__ import annotations

import sys
from contextlib import ExitStack, contextmanager, suppress
from functools import lru_cache
from unittest.mock import patch

SHORTCUTS = {
    # Measuring the delay of the event loop ten times a second is most of the work of an idle node.
    "totora.aio.server.health.delays.PROBE_NS": 10**9,
    # Each start would search all types for those on which msgspec crashes. No generated program has one.
    "totora.schema.model_unions.require_safe": lambda hint: None,
}

TYPE_FUNCTIONS = {
    "totora.schema.annotations": ["require_safe"],
    "totora.schema.decoding": ["decoder_of", "instance_check"],
    "totora.schema.entry_types": ["json_schema_digest"],
    "totora.schema.exact": ["exact_test"],
    "totora.schema.lossless": ["losses_of"],
    "totora.schema.model_unions": ["with_unions"],
    "totora.schema.schema_reader": ["schema_of"],
    "totora.schema.type_info": ["type_info", "types_in", "classes_in", "has_models", "model_problem"],
    "totora.machines.values.hints": ["custom_types", "may_change", "resolved"],
    "totora.machines.values.unset_fields": ["has_added_fields", "may_be_incomplete"],
}
"""Their results depend only on their arguments. A real process starts one node, but a run starts many with the same types."""


@contextmanager
def shortcuts():
    with ExitStack() as patches:
        for name, value in SHORTCUTS.items():
            with suppress(AttributeError, ImportError):
                patches.enter_context(patch(name, value))
        yield


def cache_type_functions():
    """Cache `TYPE_FUNCTIONS` in all modules that use them. This is never undone, so pytest must not call it."""
    modules = [each for name, each in sys.modules.items() if name.startswith("totora.")]
    for owner, names in TYPE_FUNCTIONS.items():
        for name in names:
            if function := getattr(sys.modules.get(owner), name, None):
                cached = _cached(function)
                for module in modules:
                    if vars(module).get(name) is function:
                        setattr(module, name, cached)


def _cached(function):
    results = lru_cache(2_000)(lambda _, *arguments, **named: function(*arguments, **named))

    def call(*arguments, **named):
        try:
            hash(arguments)
        except TypeError:
            return function(*arguments, **named)
        # Unions are equal in any order, but their texts differ.
        return results(repr(arguments[0]), *arguments, **named)

    return call
