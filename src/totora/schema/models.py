"""The fields of pydantic 2 models, and their encoding. Nothing here imports pydantic.

A model is encoded like a dataclass, with one more key for the fields that are not in `model_fields_set`.
Aliases, serializers and constraints belong to its JSON form and its validation, so they play no part.
"""

import sys
from collections.abc import Callable
from functools import lru_cache
from typing import Any, Final

import msgspec

from .evolution import evolution_of
from .field_types import as_text, field_type, has_text, union_of
from .frozen_time import real_time

UNSET_KEY: Final = "__unset__"

STATE_KEYS: Final = ("__dict__", "__pydantic_fields_set__", "__pydantic_extra__", "__pydantic_private__")


def is_model(kind: Any) -> bool:
    """Whether this is a subclass of the `BaseModel` of pydantic 2."""
    base = getattr(sys.modules.get("pydantic.main"), "BaseModel", None)
    return isinstance(kind, type) and base in kind.__mro__[1:] and hasattr(base, "model_rebuild")


def pydantic_version() -> tuple[int, ...]:
    """Return the major and the minor version of pydantic, which must be imported."""
    return tuple(map(int, sys.modules["pydantic"].VERSION.split(".")[:2]))


def restored(model: Any, fields: dict[str, Any], fields_set: set[str]) -> Any:
    """Create a pydantic model with these values, without validation, as pickle does.

    `model_construct` would apply aliases, and call `model_post_init`.
    """
    value = object.__new__(model)
    value.__setstate__(dict(zip(STATE_KEYS, (fields, fields_set, None, None), strict=True)))
    return value


@lru_cache(maxsize=1)
def _can_restore() -> bool:
    """Whether this pydantic lets `restored` create a model through `__setstate__`.

    pydantic does not document the keys of that state, and would ignore those that it has renamed.
    """
    sample = sys.modules["pydantic"].create_model("Sample", given=(int, 0), unset=(int, 0))
    try:
        value = restored(sample, {"given": 1, "unset": 0}, {"given"})
        return bool(value == sample(given=1) and value.model_fields_set == {"given"})
    except AttributeError, KeyError, TypeError, ValueError:
        return False


@lru_cache(maxsize=1_024)
def model_hints(model: Any) -> dict[str, Any]:
    """Return the type of each field of a model. Raises TypeError if the fields do not describe all of its data."""
    name, version = model.__name__, sys.modules["pydantic"].VERSION
    # Before pydantic 2.6, a restored model might not equal the original.
    if pydantic_version() < (2, 6):
        raise TypeError(f"{name} needs pydantic 2.6 or newer, not {version}")
    if not _can_restore():
        raise TypeError(
            f"{name} cannot be restored with pydantic {version}: upgrade totora, or use an earlier pydantic"
        )
    try:
        model.model_rebuild()
    except NameError as error:
        raise TypeError(
            f"{name} refers to the unknown name {error.name!r}: define it in the module"
        ) from error
    if private := model.__private_attributes__:
        raise TypeError(f"{name}.{min(private)} is a private attribute: make it a field with exclude=True")
    if model.model_config.get("extra") == "allow":
        raise TypeError(f"{name} has extra='allow': remove it, and add a field `extra: dict[str, JsonValue]`")
    # The instances of a SQLModel table need state that SQLAlchemy adds, and that is not stored with their fields.
    if model.model_config.get("table"):
        raise TypeError(f"{name} is a table of SQLModel: use a model without table=True")
    hints, use_enum_values = {}, model.model_config.get("use_enum_values", False)
    for field, info in model.model_fields.items():
        # A field whose default is None must allow None, because pydantic accepts `note: str = None`.
        hint = union_of(info.annotation, None) if info.default is None else info.annotation
        try:
            hints[field] = field_type(hint, use_enum_values=use_enum_values)
        except TypeError as error:
            raise TypeError(f"{name}.{field}: {error}") from error
    return hints


@lru_cache(maxsize=1_024)
def _text_fields(model: Any) -> frozenset[str]:
    return frozenset(name for name, hint in model_hints(model).items() if has_text(hint))


@lru_cache(maxsize=1_024)
def first_names(model: Any) -> dict[str, str]:
    """Map each field of a pydantic model to its name before any renaming. Raises TypeError for an unsupported model."""
    renamed = evolution_of(model).renamed
    return {name: renamed.get(name, name) for name in model_hints(model)}


def field_values(value: Any) -> Any:
    """Convert a pydantic model to its fields, or a time of freezegun to a real one, as an `enc_hook` of msgspec.

    Raises TypeError for other values.
    """
    kind: Any = type(value)
    if not is_model(kind):
        if (time := real_time(value)) is not None:
            return time
        # This call raises msgspec's usual error for an unsupported type, whose text replicas may compare.
        msgspec.msgpack.encode(value)
    names, texts, values = model_hints(kind), _text_fields(kind), vars(value)
    if value.model_extra:
        raise TypeError(f"{kind.__name__} has the extra field {min(value.model_extra)!r}")
    try:
        return {name: as_text(values[name]) if name in texts else values[name] for name in names}
    except KeyError as error:
        raise TypeError(f"{kind.__name__} has no value for the field {error}") from None


def model_data(value: Any) -> Any:
    """Return the stored form of a pydantic model: its fields, and under `UNSET_KEY` the names of the unset ones."""
    data = field_values(value)
    if type(data) is dict and (unset := data.keys() - value.model_fields_set):
        data[UNSET_KEY] = sorted(map(first_names(value.__class__).__getitem__, unset))
    return data


@lru_cache(maxsize=1_024)
def _plain_names(kind: Any) -> list[str] | None:
    """Return the fields of a model whose names and values are stored as they are, or None if this is any other
    class.
    """
    if not is_model(kind) or _text_fields(kind) or evolution_of(kind).renamed:
        return None
    return list(model_hints(kind))


def encoder_with(hook: Callable[[Any], Any]) -> Callable[[Any], bytes]:
    """Return an encoder with this `enc_hook`, which must give `model_data` for pydantic models.

    The usual model is encoded directly from its `__dict__`, without calling the hook.
    """

    def data_of(value: Any) -> Any:
        kind: Any = type(value)
        names = _plain_names(kind)
        if names is None or [*(data := value.__dict__)] != names or value.__pydantic_extra__:
            return hook(value)
        if type(given := value.__pydantic_fields_set__) is set and given.issuperset(names):
            return data
        return data | {UNSET_KEY: sorted(unset)} if (unset := data.keys() - given) else data

    return msgspec.msgpack.Encoder(enc_hook=data_of).encode


encode: Final = encoder_with(model_data)
"""Encodes a value of the user."""

encode_member: Final = msgspec.msgpack.Encoder(enc_hook=field_values).encode
"""Encodes a value that is compared by its bytes. It leaves out `model_fields_set`, in which equal models may differ."""
