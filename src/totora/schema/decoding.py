"""Decoders for the types of the user. They create pydantic models as `pickle` does, without validation."""

import sys
from collections.abc import Callable, Container
from contextlib import suppress
from functools import lru_cache
from types import GenericAlias
from typing import Any, Final, TypedDict, cast, get_args, get_origin

import msgspec
from msgspec import inspect as mi

from .defaults import is_constant
from .field_types import Scalar, as_text, union_of
from .model_unions import ModelUnion, with_unions
from .model_validation import check_model, completed_model
from .models import STATE_KEYS, UNSET_KEY, encode, field_values, first_names, is_model, model_hints, restored
from .type_info import field_types, model_problem

type _Hook = Callable[[Any, Any], Any]
type _Build = Callable[[Any], Any]

_ENCODE: Final = msgspec.msgpack.Encoder().encode
_CLASSES_KEY: Final = "__classes__"
_is_model: Final = lru_cache(maxsize=1_024)(is_model)


def decoder_of(hint: Any) -> Callable[[Any], Any]:
    """Return the function that decodes values of a type. Raises what the decoders of msgspec raise."""
    return msgspec.msgpack.Decoder(with_unions(hint), dec_hook=_custom).decode


def reader_of(hint: Any) -> Callable[[Any], Any]:
    """Return a decoder that is faster than that of `decoder_of`, for data that was checked when it was written.

    msgspec's hook gets the fields of a pydantic model without their types, so it must encode and decode them again. A
    model, or a list or dictionary of models, is decoded only once here.
    """
    decode = decoder_of(hint)
    origin = get_origin(hint) if get_origin(hint) in (list, dict) and get_args(hint) else None
    *keys, model = get_args(hint) if origin else (hint,)
    if not is_model(model) or model_problem(model):
        return decode
    decoder, build = _fields_decoder(model, _custom)
    fields = GenericAlias(origin, (*map(with_unions, keys), decoder.type)) if origin else decoder.type
    find = msgspec.msgpack.Decoder(fields, dec_hook=_custom).decode

    def read(data: Any) -> Any:
        try:
            # Comprehensions are used, because `map` would end silently if the code of a model raised StopIteration.
            if origin is dict:
                return {key: build(each) for key, each in find(data).items()}
            return build(find(data)) if model is hint else [build(each) for each in find(data)]
        except TypeError, ValueError:
            # The ordinary decoder below raises the error again with its usual text, which replicas may compare.
            pass
        return decode(data)

    return read


def _builder(model: Any) -> _Build:
    """Return a function that creates a pydantic model from its decoded fields, faster than `model_with`.

    The model takes over the dictionary that the function gets.
    """
    base, names, new = sys.modules["pydantic.main"].BaseModel, list(first_names(model)), object.__new__
    given, is_renamed = set(names), names != list(first_names(model).values())
    has_usual_state = model.__setstate__ is base.__setstate__ and set(base.__slots__) == set(STATE_KEYS)
    usual_names = names if has_usual_state and not is_renamed else None
    setters: list[Any] = [has_usual_state and vars(base)[key].__set__ for key in STATE_KEYS]
    set_fields, set_given, set_extra, set_private = setters

    def build(found: dict[str, Any]) -> Any:
        unset = found.pop(UNSET_KEY, ())
        if [*found] != usual_names:
            return model_with(model, found, unset)
        set_fields(value := new(model), found)
        set_given(value, given.difference(unset) if unset else given.copy())
        set_extra(value, None)
        set_private(value, None)
        return value

    return build


def validating_decoder_of(hint: Any) -> Callable[[Any], Any]:
    """Return a decoder for an argument that a person wrote. It validates each pydantic model with `completed_model`."""
    return msgspec.msgpack.Decoder(with_unions(hint), dec_hook=_validated).decode


def _validated(kind: Any, data: Any) -> Any:
    value = _custom(kind, data, _validated)
    return completed_model(value, _given_fields(kind, data)) if is_model(kind) else value


def checking_decoder_of(hint: Any) -> Callable[[Any], Any]:
    """Return a decoder for a record that a person edited. Each pydantic model in it must pass `check_model`."""
    return msgspec.msgpack.Decoder(with_unions(hint), dec_hook=_checked).decode


def _checked(kind: Any, data: Any) -> Any:
    value = _custom(kind, data, _checked)
    if is_model(kind):
        check_model(value, _given_fields(kind, data))
    return value


def _given_fields(model: Any, data: Any) -> list[str]:
    return [name for name in model.model_fields if name in data]


def instance_check(hint: Any) -> Callable[[Any], object]:
    """Return a function that encodes and decodes a value as a trial.

    It also raises ValueError if a pydantic model is expected and something else is given. A dictionary or another model
    may have the same encoding, but has not passed the validators.
    """
    encode_marked = msgspec.msgpack.Encoder(enc_hook=_mark).encode
    decode = msgspec.msgpack.Decoder(with_unions(hint), dec_hook=_marked).decode
    return lambda value: decode(encode_marked(value))


def _mark(model: Any) -> Any:
    """Encode a pydantic model for `instance_check`, as its fields and the names of its class and bases.

    Raises ValueError if a value in a field with `Any` would arrive changed.
    """
    kind, data = model.__class__, field_values(model)
    # Apart from models, `field_values` accepts only the dates and times of freezegun, which need no check.
    if not is_model(kind):
        return data
    for name, decode in _untyped_fields(kind).items():
        value, copy = vars(model)[name], decode(encode(data[name]))
        # The values are also compared by their `repr`, because NaN does not equal itself.
        if copy != value and repr(copy) != repr(value):
            raise ValueError(
                f"`{kind.__name__}.{name}` would arrive changed, because `Any` keeps only the types of JSON: "
                "name the type in the annotation, or convert the value with pydantic_core.to_jsonable_python"
            )
    return data | {_CLASSES_KEY: [base.__name__ for base in kind.__mro__]}


@lru_cache(maxsize=1_024)
def _untyped_fields(model: Any) -> dict[str, Callable[[bytes], Any]]:
    """Return the decoder of each field whose annotation contains `Any`."""
    if problem := model_problem(model):
        raise TypeError(problem)
    hints = model_hints(model).items()
    return {name: decoder_of(hint) for name, hint in hints if mi.AnyType in map(type, field_types(hint))}


def _marked(kind: Any, data: Any) -> Any:
    if is_model(kind) and not (isinstance(data, dict) and kind.__name__ in data.get(_CLASSES_KEY, ())):
        raise ValueError(f"Expected an instance of `{kind.__name__}`")
    return _custom(kind, data, _marked)


def _custom(kind: Any, data: Any, hook: _Hook | None = None) -> Any:
    """Decode a type that msgspec does not know.

    hook: decodes such types inside it. By default, this function does.

    With that default, each level of a value needs only two frames of Python. More would exceed the stack before
    `DEPTH_MAX`.
    """
    if isinstance(kind, ModelUnion):
        if not isinstance(data, dict) and kind.others:
            return _others_decoder(kind, hook or _custom)(_ENCODE(data))
        kind = _member(kind, data)
        if hook is not None:
            return hook(kind, data)
    if _is_model(kind):
        return _restore(kind, data, hook or _custom)
    return kind.parse(data) if isinstance(kind, Scalar) else data


def _member(union: ModelUnion, data: Any) -> Any:
    """Return the pydantic model of a union that the tag field in the data names. Raises ValueError if it names none."""
    if isinstance(data, dict) and (model := union.models.get(data.get(union.tag_field))):
        return model
    raise ValueError(f"Expected `{union!r}`")


@lru_cache(maxsize=1_024)
def _others_decoder(union: ModelUnion, hook: _Hook) -> Callable[[bytes], Any]:
    return msgspec.msgpack.Decoder(union_of(*union.others), dec_hook=hook).decode


def _restore(model: Any, data: Any, hook: _Hook) -> Any:
    decoder, build = _fields_decoder(model, hook)
    try:
        # msgspec has decoded the model's fields without their types, so they are encoded and decoded again with them.
        found = decoder.decode(_ENCODE(data))
    except msgspec.ValidationError as error:
        # The error becomes a ValueError, because msgspec does not add the path of the enclosing value to a
        # ValidationError.
        raise ValueError(str(error).replace(" - at `$", f" in `{model.__name__}")) from None
    return build(found)


def model_with(model: Any, found: dict[str, Any], unset: Container[str]) -> Any:
    """Create a pydantic model from its stored fields, with defaults for the missing ones.

    unset: the stored names of the fields that are not in `model_fields_set`.
    """
    names = first_names(model)
    fields = {name: found[name] if name in found else _default(model, name) for name in names}
    return restored(model, fields, {name for name in found if names[name] not in unset})


@lru_cache(maxsize=1_024)
def _fields_decoder(model: Any, hook: _Hook) -> tuple[msgspec.msgpack.Decoder[Any], _Build]:
    hints = {name: with_unions(hint) for name, hint in model_hints(model).items()}
    fields = cast(Any, TypedDict)(model.__name__, hints | {UNSET_KEY: list[str]}, total=False)
    return msgspec.msgpack.Decoder(fields, dec_hook=hook), _builder(model)


def _default(model: Any, name: str) -> Any:
    """Return the value of a field that was added after the model was encoded. It must be the same on all replicas."""
    field = model.model_fields[name]
    if field.is_required() or not is_constant(field.default_factory or msgspec.NODEFAULT):
        raise ValueError(f"Object missing required field `{name}`")
    default = field.default_factory() if field.default_factory else field.get_default()
    if field.validate_default or model.model_config.get("validate_default"):
        # The default stays as it is if it does not fit the field's type, since it may need a validator of the user to
        # convert it.
        with suppress(TypeError, ValueError):
            return _fields_decoder(model, _custom)[0].decode(encode({name: as_text(default)}))[name]
    return default
