"""Passes a decoded pydantic model through its validators, for data that a person wrote.

The data is the stored form of the model, with the names of its fields. A validator never replaces a given value.
"""

import sys
from collections.abc import Callable, Collection
from contextlib import suppress
from functools import lru_cache, partial
from itertools import product
from typing import Any, Final, NamedTuple

from ..class_names import encoded_as
from .copies import copied
from .field_types import as_text
from .models import encode, is_model, pydantic_version, restored

type _Path = tuple[str | int, ...]
"""The keys that lead to the value of a field in the input of a model."""

_STORED_FORM: Final = "but validators get each value as it is stored: let the field accept that too, or make the call from Python"


@encoded_as("totora.schema.model_validation:_Overlap")
class _Overlap(Exception):
    """Raised if the aliases of a pydantic model overlap, so that one field's value would reach another field too."""


def check_model(value: Any, given: Collection[str]) -> None:
    """Check that the validators of a pydantic model accept it, or raise ValueError.

    given: the fields that the data has.

    The validators may change values here, because an edited record has passed them before, and a validator may change a
    value each time.
    """
    _in_either_form(partial(_validated, type(value), _inputs(value, given)))


def completed_model(value: Any, given: Collection[str]) -> Any:
    """Validate a pydantic model, and return it with the fields that were not given as its validators set them.

    Raises ValueError if they refuse or change a given value. Keeping it would bypass a validator that hashes a
    password.
    """
    return _in_either_form(partial(_completed, value, given))


def _in_either_form(validate: Callable[[bool], Any]) -> Any:
    """Validate with nested models as dictionaries, or else as instances. A validator may expect either."""
    try:
        return validate(True)
    except ValueError:
        with suppress(ValueError):
            return validate(False)
        raise


def _completed(value: Any, given: Collection[str], as_dictionaries: bool) -> Any:
    model: Any = type(value)
    result = _validated(model, _inputs(value, given), as_dictionaries)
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
    """Return the given fields of a model to validate, without unset defaults, which pydantic does not validate.

    A default such as that of `note: str = None` would fail.
    """
    return {name: vars(value)[name] for name in given if not _has_unset_default(value, name)}


def _has_unset_default(value: Any, name: str) -> bool:
    model: Any = type(value)
    field = model.model_fields[name]
    if name in value.model_fields_set or field.is_required() or field.default_factory is not None:
        return False
    return bool(vars(value)[name] == field.default)


def _validated(model: Any, inputs: dict[str, Any], as_dictionaries: bool) -> Any:
    """Let pydantic validate these fields and create the model. Raises ValueError if it refuses or ignores one."""
    # The inputs are copied, because a validator may change them in place, which would hide that it has changed a value.
    data, options = _arguments(model, copied(inputs), as_dictionaries)
    try:
        result = (
            model() if _is_root(model) and not inputs else model.model_validate(data, strict=False, **options)
        )
    except sys.modules["pydantic"].ValidationError as error:
        first = error.errors()[0]
        place = ".".join(map(str, (model.__name__, *first["loc"])))
        if first["type"] == "json_type":
            raise ValueError(
                f"`{place}` has the type `Json`, which takes only text, {_STORED_FORM}"
            ) from None
        raise ValueError(f"{first['msg']} in `{place}`") from None
    except Exception as error:
        raise ValueError(f"a validator of {model.__name__} raised {error!r:.100}, {_STORED_FORM}") from error
    if model not in type(result).__mro__:
        raise ValueError(f"the validators of {model.__name__} return a {type(result).__name__}")
    for name, field in inputs.items():
        if name not in result.model_fields_set and not _are_equal(field, vars(result)[name]):
            raise ValueError(f"the model ignores the value of `{model.__name__}.{name}`, so it is unchecked")
    return result


def _arguments(model: Any, inputs: dict[str, Any], as_dictionaries: bool) -> tuple[Any, dict[str, bool]]:
    """Return the data and the options for `model_validate`.

    Raises ValueError if none give each field only its own value.
    """
    # Aliases come first, because a `before` validator or an `__init__` of the user expects them.
    with suppress(_Overlap):
        return _Form(as_dictionaries, has_aliases=True).of_model(model, inputs), {}
    if not _can_ignore_aliases():
        raise ValueError(f"fields of {model.__name__} share an alias, which needs pydantic 2.11 or newer")
    # pydantic does not pass its options through an `__init__`.
    if model.__pydantic_custom_init__ and len(inputs) < len(model.model_fields):
        raise ValueError(
            f"fields of {model.__name__} share an alias, and it has an `__init__`: give all fields"
        )
    data = _Form(as_dictionaries, has_aliases=False).of_model(model, inputs)
    return data, {"by_alias": False, "by_name": True}


class _Form(NamedTuple):
    """A way to write the input for the validation of a pydantic model.

    as_dictionaries: nested models are passed as dictionaries instead of instances.
    has_aliases: values stand under the aliases of their fields instead of their names.
    """

    as_dictionaries: bool
    has_aliases: bool

    def of_model(self, model: Any, inputs: dict[str, Any]) -> Any:
        if self.as_dictionaries:
            inputs = {name: self._of_value(field) for name, field in inputs.items()}
        if _is_root(model):
            return inputs.get("root")
        return _nested(inputs, _input_paths(model, inputs)) if self.has_aliases else inputs

    def _of_value(self, value: Any) -> Any:
        """Replace the models in a value by dictionaries, except in keys and sets, where they must be hashable."""
        kind: Any = type(value)
        if kind is dict:
            return {key: self._of_value(inner) for key, inner in value.items()}
        if kind in (list, tuple):
            return kind(map(self._of_value, value))
        if not is_model(kind):
            return value
        inputs = _inputs(value, kind.model_fields)
        return value if _is_root(kind) and not inputs else self.of_model(kind, inputs)


def _is_root(model: Any) -> bool:
    return sys.modules["pydantic"].RootModel in model.__mro__


def _can_ignore_aliases() -> bool:
    return pydantic_version() >= (2, 11)


def _input_paths(model: Any, given: Collection[str]) -> dict[str, _Path]:
    """Return the path in a model's input for each given field. Raises _Overlap if another field would read one too."""
    paths = {name: _lookups(model, name)[0] for name in given}
    for name in model.model_fields:
        # pydantic finds a given field under its first alias. For a missing field it tries all aliases, so each of them
        # may overlap.
        lookups = [paths[name]] if name in paths else _lookups(model, name)
        others = [path for other, path in paths.items() if other != name]
        if any(one[: len(other)] == other[: len(one)] for one, other in product(lookups, others)):
            raise _Overlap
    return paths


@lru_cache(maxsize=4_096)
def _lookups(model: Any, name: str) -> list[_Path]:
    """Return the places where a model looks for a field, in order.

    An alias is text, an `AliasPath`, or `AliasChoices` of these.
    """
    config = model.model_config
    if _can_ignore_aliases() and not config.get("validate_by_alias", True):
        return [(name,)]
    alias: Any = model.model_fields[name].validation_alias or name
    paths: list[_Path] = [tuple(getattr(each, "path", [each])) for each in getattr(alias, "choices", [alias])]
    if config.get("populate_by_name") or config.get("validate_by_name"):
        paths.append((name,))
    return paths


def _nested(inputs: dict[str, Any], paths: dict[str, _Path]) -> dict[Any, Any]:
    """Build nested dictionaries that have each input at its path.

    No lists are needed, because pydantic also looks up the index of a list in a dictionary.
    """
    data: dict[Any, Any] = {}
    for name, field in inputs.items():
        *outer, last = paths[name]
        place = data
        for key in outer:
            place = place.setdefault(key, {})
        place[last] = field
    return data
