"""Unions that contain pydantic models. A `Literal` field distinguishes the models, like the tag of a struct."""

import sys
from types import NoneType, UnionType
from typing import Any, Literal, Union, get_args, get_origin

from msgspec import inspect as mi

from .annotations import require_safe
from .evolution import evolution_of
from .field_types import StandIn, rewritten, union_of
from .frozen_time import allow_frozen_annotations
from .models import is_model
from .new_forms import without_json_recursion


class ModelUnion(StandIn):
    """The stand-in for a union of a pydantic model with anything more than `None`.

    models: the models by their value of `tag_field`. With one model, both that key and `tag_field` are None.
    others: the other members. None of them is encoded as a map.
    """

    tag_field: str | None
    models: dict[str | int | None, Any]
    others: list[Any]


def with_unions(hint: Any) -> Any:
    """Prepare an annotation for msgspec by replacing unions of pydantic models with `ModelUnion`.

    Every type of a user passes here first. A recursive alias for JSON is replaced too (`without_json_recursion`).

    Raises TypeError if members cannot be distinguished, or if msgspec would crash.
    """
    allow_frozen_annotations()
    require_safe(hint)
    hint = without_json_recursion(hint)
    return rewritten(hint, _union) if "pydantic" in sys.modules else hint


def _union(hint: Any) -> Any:
    members = get_args(hint) if get_origin(hint) in (Union, UnionType) else ()
    models, others = list(filter(is_model, members)), [each for each in members if not is_model(each)]
    if not models or (len(models), others) == (1, [NoneType]):
        return hint
    if others and _may_be_map(mi.type_info(union_of(*others))):
        raise TypeError(f"the members of the union {hint} may have the same encoding: use a model for each")
    tag_field, by_tag = _tagged(models) if len(models) > 1 else (None, {None: models[0]})
    return ModelUnion("Union", (), {"hint": hint, "tag_field": tag_field, "models": by_tag, "others": others})


def _may_be_map(info: mi.Type) -> bool:
    if isinstance(info, mi.UnionType | mi.Metadata):
        return any(map(_may_be_map, info.types if isinstance(info, mi.UnionType) else [info.type]))
    return (
        isinstance(info, mi.AnyType | mi.CustomType) or hasattr(info, "key_type") or hasattr(info, "fields")
    )


def _tagged(models: list[Any]) -> tuple[str, dict[Any, Any]]:
    """Return the first field in alphabetical order that distinguishes these models, and the model for each value."""
    for name in sorted(models[0].model_fields):
        by_tag = {_tag(model, name): model for model in models}
        if None not in by_tag and len(by_tag) == len(models):
            return name, by_tag
    names = [model.__name__ for model in models]
    raise TypeError(
        f"no field distinguishes the models of the union {' | '.join(names)}: give each a field with one "
        f"value, such as `kind: Literal[{names[0].lower()!r}]`, that is not in added= or renamed="
    )


def _tag(model: Any, name: str) -> str | int | None:
    """Return the single `Literal` value of a model's field if it can serve as a tag, or else None.

    All stored instances must have the field under this name, so it cannot be an added or renamed one.
    """
    evolution, hint = evolution_of(model), getattr(model.model_fields.get(name), "annotation", None)
    if get_origin(hint) is not Literal or name in evolution.added or name in evolution.renamed:
        return None
    tag, *more = (getattr(each, "value", each) for each in get_args(hint))
    return tag if type(tag) in (str, int) and not more else None
