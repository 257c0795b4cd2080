"""Decoders for the types of the user. They create pydantic models as `pickle` does, without validation."""

from __future__ import annotations

from collections.abc import Callable
from functools import lru_cache
from typing import Any, Final, TypeAlias, TypedDict, cast

import msgspec

from .defaults import is_constant
from .models import UNSET_KEY, field_values, first_names, is_model, model_hints

__all__ = ["decoder_of", "instance_check"]

_Hook: TypeAlias = Callable[[Any, Any], Any]

_ENCODE: Final = msgspec.msgpack.Encoder().encode


def decoder_of(hint: Any) -> Callable[[Any], Any]:
    """The function that decodes values of a type. Raises what the decoders of msgspec raise."""
    return msgspec.msgpack.Decoder(hint, dec_hook=_model).decode


def instance_check(hint: Any) -> Callable[[Any], object]:
    """A trial decoding of a value, which also raises ValueError if a model is expected and something else is
    given. A dictionary has the same encoding, but has not passed the validators.
    """
    encode = msgspec.msgpack.Encoder(enc_hook=lambda value: field_values(value) | {UNSET_KEY: []}).encode
    decode = msgspec.msgpack.Decoder(hint, dec_hook=_marked_model).decode
    return lambda value: decode(encode(value))


def _marked_model(kind: Any, data: Any) -> Any:
    if not isinstance(data, dict) or UNSET_KEY not in data:
        raise ValueError(f"Expected an instance of `{kind.__name__}`")
    return _restore(kind, data, _marked_model)


def _model(kind: Any, data: Any) -> Any:
    return _restore(kind, data, _model) if is_model(kind) else data


def _restore(model: Any, data: Any, hook: _Hook) -> Any:
    try:
        found = _fields_decoder(model, hook)(_ENCODE(data))  # msgspec has decoded them without their types.
    except msgspec.ValidationError as error:  # msgspec adds the outer path only to other errors.
        raise ValueError(str(error).replace(" - at `$", f" in `{model.__name__}")) from None
    unset, names = found.pop(UNSET_KEY, ()), first_names(model)
    state = {
        "__dict__": {name: found[name] if name in found else _default(model, name) for name in names},
        "__pydantic_fields_set__": {name for name in found if names[name] not in unset},
        "__pydantic_extra__": None,
        "__pydantic_private__": None,
    }
    value = object.__new__(model)
    value.__setstate__(state)  # `model_construct` would apply aliases, and call `model_post_init`.
    return value


@lru_cache(maxsize=1_024)
def _fields_decoder(model: Any, hook: _Hook) -> Callable[[bytes], dict[str, Any]]:
    fields = cast(Any, TypedDict)(model.__name__, model_hints(model) | {UNSET_KEY: list[str]}, total=False)
    return msgspec.msgpack.Decoder(fields, dec_hook=hook).decode


def _default(model: Any, name: str) -> Any:
    """The value of a field that was added after the model was encoded. It must be the same on all replicas."""
    field = model.model_fields[name]
    if field.is_required() or not is_constant(field.default_factory or msgspec.NODEFAULT):
        raise ValueError(f"Object missing required field `{name}`")
    return field.default_factory() if field.default_factory else field.get_default()
