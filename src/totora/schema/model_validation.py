"""Passes a decoded pydantic model through its validators, for data that a person wrote.

The data is the stored form of the model, with the names of its fields. A validator never replaces a given value.
"""

from __future__ import annotations

import sys
from collections.abc import Collection
from functools import lru_cache
from itertools import permutations
from typing import Any, TypeAlias

from .copies import copied
from .field_types import as_text
from .models import encode, pydantic_version, restored

_Path: TypeAlias = tuple[str | int, ...]
"""The keys that lead to the value of a field in the input of a model."""


def check_model(value: Any, given: Collection[str]) -> None:
    """Raise ValueError if the validators refuse a model. given: the fields that the data has.

    They may change values, because an edited record has passed them before, and a validator may change a value each time.
    """
    _validated(type(value), _inputs(value, given))


def completed_model(value: Any, given: Collection[str]) -> Any:
    """The model with its given fields, and the others as its validators set them.

    Raises ValueError if they refuse or change a given value. Keeping it would bypass a validator that hashes a password.
    """
    model: Any = type(value)
    # A validator may change its input in place, which would hide the difference.
    result = _validated(model, copied(_inputs(value, given)))
    fields = {name: vars(value if name in given else result)[name] for name in model.model_fields}
    for name, field in fields.items():
        if not _are_equal(field, changed := vars(result)[name]):
            raise ValueError(
                f"the model would change `{model.__name__}.{name}` to {changed!r:.60}: "
                "give a value that its validators keep, or make the call from Python"
            )
    set_by_validators = result.model_fields_set.difference(given)
    return restored(model, fields, value.model_fields_set | set_by_validators)


def _are_equal(one: Any, other: Any) -> bool:
    # NaN does not equal itself, but has the same encoding.
    return bool(one == other) or encode(as_text(one)) == encode(as_text(other))


def _inputs(value: Any, given: Collection[str]) -> dict[str, Any]:
    """The values to validate. pydantic does not validate a default, such as that of `note: str = None`."""
    return {name: vars(value)[name] for name in given if not _has_unset_default(value, name)}


def _has_unset_default(value: Any, name: str) -> bool:
    model: Any = type(value)
    field = model.model_fields[name]
    if name in value.model_fields_set or field.is_required() or field.default_factory is not None:
        return False
    return bool(vars(value)[name] == field.default)


def _validated(model: Any, inputs: dict[str, Any]) -> Any:
    """The model that pydantic makes of these values of its fields. Raises ValueError, also if it has ignored one."""
    try:
        result = _created(model, inputs)
    except sys.modules["pydantic"].ValidationError as error:
        first = error.errors()[0]
        place = ".".join(map(str, (model.__name__, *first["loc"])))
        raise ValueError(f"{first['msg']} in `{place}`") from None
    if model not in type(result).__mro__:
        raise ValueError(f"the validators of {model.__name__} return a {type(result).__name__}")
    for name, field in inputs.items():
        if name not in result.model_fields_set and not _are_equal(field, vars(result)[name]):
            raise ValueError(f"the model ignores the value of `{model.__name__}.{name}`, so it is unchecked")
    return result


def _created(model: Any, inputs: dict[str, Any]) -> Any:
    if sys.modules["pydantic"].RootModel in model.__mro__:
        return model.model_validate(inputs["root"], strict=False) if inputs else model()
    # Aliases come first, because a `before` validator or an `__init__` of the user expects them.
    if (paths := _input_paths(model)) is not None:
        return model.model_validate(_nested(inputs, paths), strict=False)
    if not _can_ignore_aliases():
        raise ValueError(f"fields of {model.__name__} share an alias, which needs pydantic 2.11 or newer")
    return model.model_validate(dict(inputs), strict=False, by_alias=False, by_name=True)


def _can_ignore_aliases() -> bool:
    return pydantic_version() >= (2, 11)


@lru_cache(maxsize=1_024)
def _input_paths(model: Any) -> dict[str, _Path] | None:
    """Where a model looks first for each field; None: two places overlap, so they cannot hold independent values."""
    if _can_ignore_aliases() and not model.model_config.get("validate_by_alias", True):
        return {name: (name,) for name in model.model_fields}
    paths = {name: _first_path(field.validation_alias or name) for name, field in model.model_fields.items()}
    if any(one == other[: len(one)] for one, other in permutations(paths.values(), 2)):
        return None
    return paths


def _first_path(alias: Any) -> _Path:
    """alias: text, an `AliasPath`, or `AliasChoices` of these."""
    first: Any = getattr(alias, "choices", [alias])[0]
    return tuple(getattr(first, "path", [first]))


def _nested(inputs: dict[str, Any], paths: dict[str, _Path]) -> dict[Any, Any]:
    """Each value at its path. pydantic also looks up the index of a list in a dictionary."""
    data: dict[Any, Any] = {}
    for name, field in inputs.items():
        *outer, last = paths[name]
        place = data
        for key in outer:
            place = place.setdefault(key, {})
        place[last] = field
    return data
