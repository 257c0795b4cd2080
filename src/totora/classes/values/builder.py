"""`Builder`: decodes stored values that msgspec cannot restore, because it calls the code of their classes.

That code may reject a value: a command has changed a field after the check, or the check reads the time. And in a state
with cycles (`plain.cycles`), it would run before the references are restored. The builder also decodes huge integers
and lone surrogates (`wide_values`), which msgspec does not know.

A rejected record is acknowledged, so it is kept. If it could not be restored exactly, the snapshot fails and the log
stays.
"""

from collections.abc import Callable, Iterator
from contextlib import suppress
from functools import lru_cache
from typing import Any, Final, cast

import msgspec
from msgspec import inspect as mi

from ...schema.decoding import decoder_of, model_with
from ...schema.field_types import Scalar, field_type, union_of
from ...schema.models import UNSET_KEY, is_model
from ...schema.type_info import set_field
from ...schema.wide_values import decode_wide, may_be_wide
from ..store.pieces import items_of
from .layout import Layout, Variant

_DECODE: Final = msgspec.msgpack.decode
_decoder_of: Final = lru_cache(maxsize=1_024)(decoder_of)


class Members(list[Any]):
    """The members of a set while a state with reference cycles is saved or restored.

    A list gives each member a position that references can name, and does not hash members that are still incomplete.
    """


class Builder:
    """Decodes stored values in Python where msgspec cannot, which is much slower. A wrong type raises ValueError.

    is_tree: whether the value's reference cycles were replaced by placeholders. Classes that may contain one then run
        no code, and sets of them stay empty.
    unfilled: those sets with their members, by their IDs.
    has_rejected: whether a `__post_init__` has raised an exception. The record is decoded anyway.
    """

    def __init__(self, *, is_tree: bool = False) -> None:
        self._is_tree = is_tree
        self.has_rejected = False
        self.unfilled: Final[dict[int, tuple[set[Any], Members]]] = {}

    def value(self, data: Any, layout: Layout) -> Any:
        """Decode a value into whichever of the layout's classes fits its encoding."""
        if (found := items_of(data)) is None:
            return _scalar(data, layout)
        if layout.is_untyped and dict in layout:
            with suppress(msgspec.DecodeError):
                # Try msgspec first, because decoding in Python would reach the recursion limit earlier.
                return _DECODE(data)
        is_mapping, items = found
        for variant in layout.values():
            if variant.is_collection and is_mapping == (variant.kind is dict):
                return self._collection(items, variant)
            if variant.kind is tuple and not is_mapping:
                pairs = zip(items, variant.branches, strict=True)
                return tuple(self.value(item, branch.layout) for item, branch in pairs)
            if variant.record is not None and (fields := _fields(is_mapping, items, variant)) is not None:
                return self._record(data, fields, variant)
        raise ValueError(f"Unexpected `{'object' if is_mapping else 'array'}`")

    def _collection(self, items: list[msgspec.Raw], variant: Variant) -> Any:
        layouts = [branch.layout for branch in variant.branches]
        values = [self.value(item, layouts[at % len(layouts)]) for at, item in enumerate(items)]
        if variant.kind is dict:
            return dict(zip(values[::2], values[1::2], strict=True))
        if not (self._is_tree and variant.is_recursive_set):
            return variant.kind(values)
        empty: set[Any] = set()
        self.unfilled[id(empty)] = empty, Members(values)
        return empty

    def _record(self, data: Any, stored: dict[str, msgspec.Raw], variant: Variant) -> Any:
        may_have_placeholder = self._is_tree and variant.is_recursive
        if not may_have_placeholder:
            try:
                return _decoder_of(variant.record)(data)
            except Exception as error:  # The code of the user may raise anything.
                if isinstance(error, MemoryError) or not (variant.may_reject or has_wide(data)):
                    raise
        fields, kind = dict(self._values(stored, variant)), variant.kind
        if kind is dict:
            return {name: fields[name] for name in stored if name in fields}
        if issubclass(kind, tuple):
            return tuple.__new__(kind, fields.values())
        if is_model(kind):
            unset = _DECODE(stored[UNSET_KEY]) if UNSET_KEY in stored else ()
            return model_with(kind, {name: fields[name] for name in fields.keys() & stored.keys()}, unset)
        record = _blank(kind)
        for name, value in fields.items():
            set_field(record, name, value)
        if not may_have_placeholder:
            self.has_rejected |= not _initialize(record)
        return record

    def _values(self, stored: dict[str, msgspec.Raw], variant: Variant) -> Iterator[tuple[str, Any]]:
        for field, branch in zip(cast(Any, variant.info).fields, variant.branches, strict=True):
            if field.encode_name in stored:
                yield field.name, self.value(stored[field.encode_name], branch.layout)
            elif field.required:
                raise ValueError(f"Object missing required field `{field.encode_name}`")
            elif field.default_factory is not msgspec.NODEFAULT:
                yield field.name, field.default_factory()
            else:
                yield field.name, msgspec.UNSET if field.default is msgspec.NODEFAULT else field.default


def has_wide(data: Any) -> bool:
    """Whether an encoded value contains a huge integer or a lone surrogate (`wide_values`).

    A user's bytes that merely look like their encoding do not count.
    """
    unchecked = [data]
    while unchecked:
        if may_be_wide(value := unchecked.pop()):
            if (found := items_of(value)) is not None:
                unchecked += found[1]
            elif decode_wide(value) is not None:
                return True
    return False


def _scalar(data: Any, layout: Layout) -> Any:
    wide = decode_wide(data)
    value = wide or _DECODE(data)
    kinds = [each.kind for each in layout.values() if not each.branches and each.record is None]
    if type(value) in kinds or layout.is_untyped:
        return value
    if kinds and wide is None:
        return _scalar_decoder(*kinds)(data)
    if isinstance(wide, int) and float in kinds:  # The annotation was `int` when the snapshot was taken.
        return float(wide)
    for kind in kinds if isinstance(wide, str) else ():
        if isinstance(text_type := field_type(kind, use_enum_values=False), Scalar):
            return text_type.parse(wide)
    raise ValueError(f"Unexpected `{type(value).__name__}`")


@lru_cache(maxsize=1_024)
def _scalar_decoder(*kinds: type) -> Callable[[Any], Any]:
    """Return a decoder for the union of these scalar classes.

    Several of them may accept a value, so msgspec must choose in its own order.
    """
    return decoder_of(field_type(union_of(*kinds), use_enum_values=False))


def _fields(is_mapping: bool, items: list[msgspec.Raw], variant: Variant) -> dict[str, msgspec.Raw] | None:
    """Return the encoded fields of a record by their encoded names, or None if it is not of this variant."""
    info: Any = variant.info
    if is_mapping == (isinstance(info, mi.NamedTupleType) or getattr(info, "array_like", False)):
        return None
    tag_names: list[str] = [] if variant.tag is None else [getattr(variant.info, "tag_field", "")]
    if is_mapping:
        fields = dict(zip(map(_DECODE, items[::2]), items[1::2], strict=True))
    else:
        fields = dict(zip([*tag_names, *(each.encode_name for each in info.fields)], items, strict=False))
    return fields if all(_DECODE(fields[name]) == variant.tag for name in fields.keys() & tag_names) else None


def _initialize(record: Any) -> bool:
    """Call the `__post_init__` of a record, which may compute further attributes. Returns False if it fails."""
    hook = getattr(record, "__post_init__", None) or getattr(record, "__attrs_post_init__", None)
    try:
        if hook is not None:
            hook()
    except Exception as error:
        if isinstance(error, MemoryError):
            raise
        return False
    return True


def _blank(kind: type) -> Any:
    """Create a record without running any code of its class. The caller must set its fields."""
    return (
        cast(Any, msgspec.Struct).__copy__(_blank_struct(kind))
        if issubclass(kind, msgspec.Struct)
        else object.__new__(kind)
    )


@lru_cache(maxsize=1_024)
def _blank_struct(kind: Any) -> Any:
    """Create a struct whose fields are all None, without calling its `__post_init__`.

    Every constructor would call that, so the struct is made from a subclass that disables it, and then gets its real
    class.
    """
    unchecked = type(kind)(f"Unchecked{kind.__name__}", (kind,), {"__post_init__": lambda _: None})
    blank = unchecked(**dict.fromkeys(kind.__struct_fields__))
    vars(object)["__class__"].__set__(blank, kind)
    return blank
