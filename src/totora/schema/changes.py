"""`ChangeSearch`: finds what differs between a value and the copy that its receiver decodes.

The encoding of a record has no class. So any record whose fields fit becomes the class that the annotation names there.
The same holds for the member of an enum, if another enum has its value.

The decoder also ignores a key for which the record has no field, and the encoder ignores such an attribute. Finally,
decoding runs code of the user, such as `__post_init__`, which may overwrite what was sent (`record_code`).
"""

from collections.abc import Callable, Collection, Generator, Iterable, Iterator
from contextlib import contextmanager
from enum import Enum
from itertools import chain, islice, repeat
from typing import Any, Final, NamedTuple, get_args

from msgspec import Raw, Struct
from msgspec import inspect as mi
from msgspec.structs import astuple

from .annotations import has_extra_items, is_msgspec_record
from .copies import CONSTANT
from .hook_reader import derived_attributes
from .models import is_model
from .record_code import NO_COPY, Compared, RecordCode, describe_overwritten, differing_attributes, has_code
from .type_info import (
    MAP_TYPES,
    MAPS,
    EnumValueType,
    RecordInfo,
    children,
    class_constants,
    class_of,
    classes_in,
    field_values_of,
    fields_of,
    type_info,
    types_in,
    walk,
)

_NEEDS_SEARCH: Final[tuple[type, ...]] = (
    *get_args(RecordInfo),
    mi.EnumType,
    mi.AnyType,
    mi.RawType,
    *MAP_TYPES,
    mi.CollectionType,
    mi.TupleType,
)
_ANY: Final = mi.AnyType()
_COLLECTIONS: Final[dict[type, type]] = {
    mi.ListType: list,
    mi.VarTupleType: tuple,
    mi.SetType: set,
    mi.FrozenSetType: frozenset,
}

PLAIN: Final[tuple[type[Collection[Any]], ...]] = (*MAPS, list, tuple, set, frozenset)
"""The classes as which a record may arrive, because its annotation asks for plain data."""


_SIMULATIONS: Final[list[Iterable[frozenset[type]]]] = []
"""The argument of each block of `mixing_releases` that is open."""


@contextmanager
def mixing_releases(releases: Iterable[frozenset[type]]) -> Generator[None]:
    """Let a class of one of these releases pass for the class of the same name in another, within this block.

    The simulator needs that, because its callers may use the classes of one release with a node of another.
    """
    _SIMULATIONS.append(releases)
    try:
        yield
    finally:
        _SIMULATIONS.pop()


def is_same_class(sent: type, arriving: type) -> bool:
    """Whether two classes are definitions of the same one, as before and after a reload of their module."""
    releases = [classes for classes in chain.from_iterable(_SIMULATIONS) if sent in classes]
    # Two classes that one program has side by side are different, whatever other releases have.
    if releases and not any(arriving in classes for classes in releases):
        return sent.__name__ == arriving.__name__
    return (sent.__module__, sent.__qualname__) == (arriving.__module__, arriving.__qualname__)


def flat_classes(hint: Any) -> frozenset[type]:
    """Return the classes whose values need no `ChangeSearch`.

    They are the scalars, and the structs of this type that have only scalar fields and no `__post_init__`.
    """
    info = type_info(hint)
    members = info.types if isinstance(info, mi.UnionType) else (info,)
    return CONSTANT.union(
        class_of(each) for each in members if isinstance(each, mi.StructType) and _is_flat(each)
    )


def _is_flat(info: mi.Type) -> bool:
    if isinstance(info, RecordInfo) and (class_constants(class_of(info)) or has_code(class_of(info))):
        return False
    return _has_only_scalars(info)


def _has_only_scalars(info: mi.Type) -> bool:
    return not any(isinstance(inner, _NEEDS_SEARCH) for part in children(info) for inner in walk(part))


def is_plain_data(hint: Any) -> bool:
    """Whether this type has no records, enums or tuples, so that a value which equals its decoded copy has kept its
    classes.

    Tuples and enums of different classes can be equal.
    """
    return not any(
        isinstance(info, RecordInfo | mi.EnumType | mi.TupleType | mi.VarTupleType) for info in types_in(hint)
    )


class Conversion(NamedTuple):
    """A record or an enum member of the class `sent` is decoded as the class `arriving`."""

    sent: type
    arriving: type


class Omission(NamedTuple):
    """A part of a value does not arrive as it was sent.

    record: the annotated class in which that part is lost.
    problem: names that part and the remedy.
    is_replaced: whether the receiver would read another value for it. Otherwise the part is an unknown key or item of
        plain data, or one that plain data lacks.
    """

    record: type
    problem: str
    is_replaced: bool


class ChangeSearch:
    """Finds what changes in values of one type on their way to a receiver.

    The annotation guides the search, and decides what becomes of each part. The decoded copy alone could not tell that,
    because a set changes its order, keys can merge, and a `TypedDict` looks like any other dictionary. The copy is
    followed only if decoding runs code of the user, whose effect no annotation shows.

    runs_code: whether that is so for any record in this type.
    """

    def __init__(self, hint: Any) -> None:
        self._root = type_info(hint)
        self._places: dict[int, _Place] = {}
        """The places that values have reached so far, by the `id` of their type."""
        self._with_code: Final = frozenset(filter(has_code, classes_in(hint)))
        self.runs_code: Final = bool(self._with_code)
        structs = (each for each in _alternatives(self._root) if isinstance(each, mi.StructType))
        self._flat_with_code: Final = self._with_code.intersection(
            class_of(each)
            for each in structs
            if _has_only_scalars(each) and not class_of(each).__dictoffset__
        )

    def find(self, root: Any, copy: Any = NO_COPY) -> list[Conversion | Omission]:
        """Return the records and enum members that arrive as another class, and the parts that do not arrive.

        The value must be one that can be encoded and decoded.
        copy: its decoded copy, if the caller has one. Otherwise the search decodes the records that it must compare.
        """
        if type(copy) is type(root) and type(root) in self._flat_with_code and astuple(copy) == astuple(root):
            return []  # This is the usual struct, whose hook only checks its fields.
        return [*dict.fromkeys(self._changes(root, copy if self.runs_code else NO_COPY))]

    def _changes(self, root: Any, root_copy: Any) -> Iterator[Conversion | Omission]:
        waiting: list[tuple[Any, mi.Type, Any]] = [(root, self._root, root_copy)]
        seen: set[tuple[int, int]] = set()  # A field that is not encoded can link a record to its parent.
        compared = Compared()
        while waiting:
            value, info, copy = waiting.pop()
            kind = type(value)
            place = self._places.get(id(info)) or self._places.setdefault(id(info), _Place(info))
            if type(copy) is kind and (problem := self._attribute_of_enclosing_hook(value, copy, compared)):
                yield Omission(kind, problem, is_replaced=True)
            if kind in place.flat or (not place.has_records and _is_plain_and_flat(value)):
                continue
            if isinstance(value, Enum):
                # A member may arrive as its plain value, but not as a member of another enum.
                arriving = place.enums.get(_encoded_class(value), kind)
                if arriving is not kind and type(copy) is not kind:
                    yield Conversion(kind, arriving)
                continue
            if (form := _encoded_form(value)) is None or (target := place.target_of(form)) is None:
                continue
            if (id(value), id(info)) in seen:
                continue
            seen.add((id(value), id(info)))
            code = target.code
            if code is not None and code.has_code and not isinstance(copy, target.kind):
                copy = code.decoded(value)
            if target.kind is kind or not _is_record(kind):
                yield from target.omitted(value, copy)
            # A hook may give a part its class again, for example from a dictionary in place of `Any`.
            elif type(copy) is not kind:
                yield Conversion(kind, target.kind)
            if code is not None and (code.has_code or target.kind is not kind):
                yield from _changed_by_code(target, code, value, form, copy, compared)
                if not isinstance(value, target.kind):
                    copy = NO_COPY  # The hook may have sorted or replaced the parts of plain data.
            parts = target.parts(form)
            if copy is NO_COPY:
                waiting += [(part, inner, copy) for part, inner in parts if type(part) not in CONSTANT]
            else:
                pairs = zip(parts, chain(_copies_of_parts(target, form, copy), repeat(NO_COPY)), strict=False)
                waiting += [
                    (part, inner, each) for (part, inner), each in pairs if type(part) not in CONSTANT
                ]

    def _attribute_of_enclosing_hook(self, value: Any, copy: Any, compared: Compared) -> str | None:
        """Describe an attribute of a record without code that another hook resets, as in `line.state = "open"`."""
        kind = type(value)
        if kind in self._with_code or not 0 < len(fields_of(kind)) < len(getattr(copy, "__dict__", ())):
            return None
        for name in differing_attributes(value, copy, compared):
            if not any(name in derived_attributes(each) for each in self._with_code):
                return describe_overwritten(kind, name)
        return None


def _changed_by_code(
    target: _Target, code: RecordCode, value: Any, form: Any, copy: Any, compared: Compared
) -> Iterator[Omission]:
    """Yield what the hooks, setters and default factories of one record would overwrite or invent."""
    sent = target.fields(form)
    if code.has_code and copy is not NO_COPY and (problem := code.overwritten(value, sent, copy, compared)):
        yield Omission(target.kind, problem, is_replaced=True)
    elif not isinstance(value, target.kind) and (problem := code.invented(value, sent)):
        yield Omission(target.kind, problem, is_replaced=False)


def _copies_of_parts(target: _Target, form: Any, copy: Any) -> Iterable[Any]:
    """Return the parts of a decoded copy in the order of `target.parts(form)`, or nothing if they cannot be paired.

    The members of sets and the keys of dictionaries are never paired, because they can move and merge.
    """
    copy_form = _encoded_form(copy)
    if isinstance(form, MAPS) and isinstance(copy_form, MAPS):
        if target.kind in MAPS:
            return chain(repeat(NO_COPY, len(form)), map(copy_form.get, form, repeat(NO_COPY)))
        return (part for part, _ in target.parts(copy_form))
    is_ordered = isinstance(form, list | tuple) and isinstance(copy_form, list | tuple)
    return copy_form if copy_form and is_ordered and len(form) == len(copy_form) else ()


class _Target(NamedTuple):
    """A type as which a map or an array is decoded.

    parts: returns the parts of that map or array, each with its own type.
    omitted: returns the parts of a value that are not decoded, given that value and its copy. The value is plain data, or
        has the class `kind`.
    fields: returns the fields of a record that this map or array has, by their names in Python.
    code: the check of the user's code that decoding may run for this record, or None if there is no such code.
    """

    kind: type
    parts: Callable[[Any], Iterable[tuple[Any, mi.Type]]]
    omitted: Callable[[Any, Any], Iterable[Omission]] = lambda _value, _copy: ()
    fields: Callable[[Any], dict[str, Any]] = lambda _: {}
    code: RecordCode | None = None


class _Place:
    """The types that the annotation offers at one place, arranged as the decoder chooses among them.

    enums: the enums by the class as which their members are encoded.
    flat: the classes that arrive unchanged here, and can hold only scalars.
    has_records: whether a dictionary or a list may be decoded as a record here.
    """

    def __init__(self, info: mi.Type) -> None:
        self.has_records = any(isinstance(each, RecordInfo) for each in _alternatives(info))
        self.enums: dict[type, type] = {}
        self.flat: set[type] = set()
        self._maps: dict[Any, _Target] = {}
        self._arrays: dict[Any, _Target] = {}
        self._tag_field: str | None = None
        for each in _alternatives(info):
            tag, target = getattr(each, "tag", None), None
            if isinstance(each, mi.EnumType) and not isinstance(each, EnumValueType):
                self.enums |= {_encoded_class(member): each.cls for member in each.cls.__members__.values()}
            elif isinstance(each, mi.RawType):
                self._maps[None] = self._arrays[None] = _Target(Raw, lambda _: ())
            elif target := _array_target(each):
                self._arrays[tag] = target
            elif target := _map_target(each):
                self._maps[tag], self._tag_field = target, getattr(each, "tag_field", None)
            if target and _is_flat(each):
                self.flat.add(target.kind)

    def target_of(self, form: Collection[Any]) -> _Target | None:
        """Return the type as which this map or array is decoded. Only a tag distinguishes several of one form."""
        targets = self._maps if isinstance(form, MAPS) else self._arrays
        if len(targets) < 2:
            return next(iter(targets.values()), None)
        tag = form.get(self._tag_field) if isinstance(form, MAPS) else next(iter(form), None)
        return targets.get(tag.value if isinstance(tag, Enum) else tag)


def _alternatives(info: mi.Type) -> Iterator[mi.Type]:
    """Yield the members of a union, or else the type itself. `Any` stands for plain data."""
    if isinstance(info, mi.UnionType | mi.Metadata):
        for each in children(info):
            yield from _alternatives(each)
    elif isinstance(info, mi.AnyType):
        yield from (mi.DictType(_ANY, _ANY), mi.ListType(_ANY))
    else:
        yield info


def _array_target(info: mi.Type) -> _Target | None:
    """Describe this type if it is decoded from an array."""
    if isinstance(info, mi.CollectionType):
        return _Target(_COLLECTIONS[type(info)], lambda form: zip(form, repeat(info.item_type)))
    if isinstance(info, mi.TupleType):
        return _Target(tuple, lambda form: zip(form, info.item_types, strict=False))
    if isinstance(info, mi.NamedTupleType) or (isinstance(info, mi.StructType) and info.array_like):
        tags = [] if getattr(info, "tag", None) is None else [_ANY]
        names, types = [field.name for field in info.fields], [*tags, *(field.type for field in info.fields)]
        return _record_target(
            info,
            parts=lambda form: zip(form, types, strict=False),
            fields=lambda form: dict(zip(names, islice(form, len(tags), None), strict=False)),
        )
    return None


def _map_target(info: mi.Type) -> _Target | None:
    """Describe this type, for which `_array_target` returns None, if it is decoded from a map."""
    if isinstance(info, MAP_TYPES):
        kind = dict if type(info) is mi.DictType else frozendict
        keys, values = repeat(info.key_type), repeat(info.value_type)
        return _Target(
            kind, lambda form: (*zip(form, keys, strict=False), *zip(form.values(), values, strict=False))
        )
    if isinstance(info, RecordInfo):
        names, types = (
            {each.encode_name: each.name for each in info.fields},
            [each.type for each in info.fields],
        )
        return _record_target(
            info,
            parts=lambda form: zip(map(form.get, names), types, strict=True),
            fields=lambda form: {name: form[key] for key, name in names.items() if key in form},
        )
    return None


def _record_target(
    info: RecordInfo,
    parts: Callable[[Any], Iterable[tuple[Any, mi.Type]]],
    fields: Callable[[Any], dict[str, Any]],
) -> _Target:
    code = RecordCode(info)
    runs_code = code.has_code or bool(code.computed)
    return _Target(class_of(info), parts, _omitted_from(info), fields, code if runs_code else None)


def _omitted_from(info: RecordInfo) -> Callable[[Any, Any], Iterator[Omission]]:
    """Return the function `_Target.omitted` for a record type."""
    kind = class_of(info)
    name, constants = kind.__name__, sorted(class_constants(kind))
    keys = {field.encode_name for field in info.fields}
    if isinstance(info, mi.StructType) and info.tag_field is not None:
        keys.add(info.tag_field)
    remedy = f"correct the key, remove it, or add the field to {name}"
    if has_extra_items(kind):
        remedy = "msgspec does not support extra_items, so put such keys into a field of type dict"

    def omitted(value: Any, copy: Any) -> Iterator[Omission]:
        if type(value) is kind:
            for each in constants:
                # If a hook has given the copy its own value, `RecordCode` compares the two.
                is_lost = each in vars(value) and not (type(copy) is kind and each in vars(copy))
                if is_lost and not _is_same_constant(vars(value)[each], getattr(kind, each)):
                    problem = (
                        f"{name}.{each} is no field, so it would arrive with the value of its class: give it an "
                        "annotation there, or begin its name with `_` if it need not arrive"
                    )
                    yield Omission(kind, problem, is_replaced=True)
        elif isinstance(value, MAPS):
            for key in value:
                if key not in keys:
                    problem = f"{name} has no field {key!r:.100}, so that key would be lost: {remedy}"
                    yield Omission(kind, problem, is_replaced=False)
        elif len(value) > len(keys):
            problem = f"{name} has no field for the items after the first {len(keys)}, so they would be lost: remove them"
            yield Omission(kind, problem, is_replaced=False)

    return omitted


def _is_same_constant(own: object, of_class: object) -> bool:
    return own is of_class or (type(own) is type(of_class) and type(own) in CONSTANT and own == of_class)


def _is_plain_and_flat(value: Any) -> bool:
    """Whether a value is a list or dictionary of scalars only. This is much faster than a full search."""
    if type(value) is list:
        return CONSTANT.issuperset(map(type, value))
    return type(value) is dict and CONSTANT.issuperset(map(type, (*value, *value.values())))


def _is_record(kind: type) -> bool:
    return kind not in PLAIN and (is_msgspec_record(kind) or is_model(kind))


def _encoded_class(member: Enum) -> type:
    """Return the class as which the member of an enum is encoded. Its value can be a member of another enum."""
    return _encoded_class(member.value) if isinstance(member.value, Enum) else type(member.value)


def _encoded_form(value: Any) -> Collection[Any] | None:
    """Return the dictionary or the items as which a value is encoded, or None if it has no parts."""
    if isinstance(value, PLAIN):
        return value
    if not isinstance(value, Struct):
        return field_values_of(value) if _is_record(type(value)) else None
    config, parts = value.__struct_config__, astuple(value)
    if config.array_like:
        return parts if config.tag is None else (config.tag, *parts)
    form = dict(zip(value.__struct_encode_fields__, parts, strict=True))
    if config.tag_field is not None:
        form[config.tag_field] = config.tag
    return form
