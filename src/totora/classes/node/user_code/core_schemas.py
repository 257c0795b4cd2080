"""Reads the core schema of a pydantic class, which lists all that validating and serializing it can call.

The tables follow `pydantic_core.core_schema`. They name only what is known to call nothing by itself, so a new type of
node or a new key makes a class unknown, and never harmless. Nothing here imports pydantic.
"""

from collections.abc import Iterator, Mapping
from operator import attrgetter
from types import FunctionType
from typing import Any, Final

from ....class_names import encoded_as
from ....state.fingerprint.references import module_of


@encoded_as("totora.aio.host.user_code.core_schemas:Unproven")
class Unproven(Exception):
    """The analysis cannot tell what some code or value does, so that may loop or wait."""


_LIMITS: Final = "le ge lt gt multiple_of"
_LENGTH: Final = "min_length max_length"
_ITEMS: Final = f"items_schema {_LENGTH} fail_fast"
_TIME: Final = f"{_LIMITS} now_op now_utc_offset tz_constraint microseconds_precision"
_ERROR: Final = "custom_error_type custom_error_message custom_error_context"
_FIELD: Final = "schema validation_alias serialization_alias serialization_exclude frozen"
_CLASS: Final = "cls generic_origin schema revalidate_instances frozen config"

_KEYS_OF_NODES: Final = {
    "any": "",
    "none": "",
    "bool": "",
    "int": _LIMITS,
    "float": f"{_LIMITS} allow_inf_nan",
    "decimal": f"{_LIMITS} allow_inf_nan max_digits decimal_places",
    "str": f"{_LENGTH} pattern strip_whitespace to_lower to_upper ascii_only coerce_numbers_to_str",
    "bytes": _LENGTH,
    "date": _TIME,
    "time": _TIME,
    "datetime": _TIME,
    "timedelta": _TIME,
    "uuid": "version",
    "literal": "expected",
    "enum": "cls members sub_type",
    "list": _ITEMS,
    "set": _ITEMS,
    "frozenset": _ITEMS,
    "tuple": f"{_ITEMS} variadic_item_index",
    "dict": f"keys_schema values_schema {_LENGTH} fail_fast",
    "default": "schema default default_factory default_factory_takes_data on_error validate_default",
    "nullable": "schema",
    "union": f"choices auto_collapse mode {_ERROR}",
    "tagged-union": f"choices discriminator from_attributes {_ERROR}",
    "model": f"{_CLASS} root_model extra_behavior",
    "model-fields": "fields model_name extra_behavior from_attributes",
    "model-field": _FIELD,
    "dataclass": f"{_CLASS} fields cls_name slots",
    "dataclass-args": "fields dataclass_name collect_init_only extra_behavior",
    "dataclass-field": f"{_FIELD} name kw_only init init_only",
    "typed-dict": "fields cls cls_name extra_behavior total config",
    "typed-dict-field": f"{_FIELD} required",
    "named-tuple": "fields cls cls_name",
    "named-tuple-field": f"{_FIELD} name",
    "definitions": "schema definitions",
    "definition-ref": "schema_ref",
    # pydantic implements `use_enum_values` with the next two kinds of nodes. See `_only_takes_value`.
    "function-after": "schema function",
    "no-info": "function",
}

_COMMON_KEYS: Final = ("type", "ref", "strict", "serialization")

_CONFIG_KEYS: Final = frozenset(
    (
        *("title", "strict", "extra_fields_behavior", "typed_dict_total", "from_attributes", "loc_by_alias"),
        *(
            "revalidate_instances",
            "validate_default",
            "allow_inf_nan",
            "coerce_numbers_to_str",
            "cache_strings",
        ),
        *("str_max_length", "str_min_length", "str_strip_whitespace", "str_to_lower", "str_to_upper"),
        *("ser_json_timedelta", "ser_json_temporal", "ser_json_bytes", "ser_json_inf_nan", "val_json_bytes"),
        *("hide_input_in_errors", "validation_error_cause"),
        *("validate_by_alias", "validate_by_name", "populate_by_name", "serialize_by_alias"),
    )
)

_ONLY_IF_EMPTY: Final = ("custom_init", "post_init", "computed_fields")
"""The keys of a core schema that pydantic sets for every class. A true value there names code of the user."""

_ONE_NODE: Final = ("schema", "keys_schema", "values_schema", "serialization")
_NODES: Final = ("items_schema", "choices", "fields", "definitions")


def values_in_schema(node: Any) -> Iterator[object]:
    """Yield the classes, defaults, factories and constants that a schema uses.

    Raises Unproven for an unknown node or key.
    """
    if type(node) is not dict or node.get("type") not in _KEYS_OF_NODES:
        raise Unproven
    known_keys = (*_COMMON_KEYS, *_KEYS_OF_NODES[node["type"]].split())
    for key, value in node.items():
        # Metadata runs no code here, because only the generator of JSON schemas reads it.
        if key == "metadata":
            continue
        if key in _ONLY_IF_EMPTY and not value:
            continue
        if key not in known_keys:
            raise Unproven
        if key == "config" and not _CONFIG_KEYS.issuperset(value):
            raise Unproven
        if key == "function" and _only_takes_value(value):
            continue
        inner_nodes = _nodes_under(node["type"], key, value)
        if inner_nodes is None:
            yield value
        for inner in inner_nodes or ():
            yield from values_in_schema(inner)


def _nodes_under(kind: str, key: str, value: Any) -> list[object] | None:
    """Return the schema nodes under a key of a node of this kind, or None if that key holds a plain value."""
    if key in _ONE_NODE or key == "function":
        return [value]
    # The "fields" of a dataclass node are only names, not schema nodes.
    if key not in _NODES or (kind, key) == ("dataclass", "fields"):
        return None
    if key == "items_schema" and kind != "tuple":
        return [value]
    if isinstance(value, Mapping):  # The keys are names of fields, or tags.
        return list(value.values())
    # A choice of a union may be a pair of a schema node and a label.
    return [each[0] if type(each) is tuple else each for each in value]


def _only_takes_value(function: Any) -> bool:
    """Whether this is the function of pydantic that returns the value of an enum. Earlier releases of pydantic have a
    lambda."""
    if type(function) is attrgetter:
        return bool(function.__reduce__() == (attrgetter, ("value",)))
    if type(function) is not FunctionType or module_of(function) != "pydantic._internal._generate_schema":
        return False
    code = function.__code__
    return code.co_name == "<lambda>" and code.co_names == ("value",) and not code.co_freevars
