"""The newer forms of annotations that msgspec neither supports nor refuses.

It follows an alias that refers to itself, such as `type Json = dict[str, Json] | list[Json] | str`, until the stack
overflows. And it ignores the default of a type parameter, as in `class Box[T = Order]`, and decodes plain data there.
A class with `*Ts` fails an assertion.
"""

from collections.abc import Mapping, Sequence
from types import NoneType, UnionType
from typing import Annotated, Any, Final, Literal, TypeVarTuple, Union, get_args, get_origin

from .analyses import mark_provisional
from .field_types import is_alias, rewritten

_JSON: Final = (Union, UnionType, Any, None, NoneType, bool, int, float, str, list, dict, Sequence, Mapping)
"""The parts of an annotation whose values arrive unchanged if they are decoded as `Any`."""


def without_json_recursion(hint: Any) -> Any:
    """Replace each recursive alias for JSON by its definition, with `Any` where it refers to itself.

    The fields of records are not replaced, because msgspec reads their annotations itself.
    """
    if not any(map(_is_recursive_json, _parts(hint))):
        return hint
    # `rewritten` expands an alias once, so its argument meets only the inner occurrences.
    return rewritten(hint, lambda part: Any if _is_recursive_json(part) else part)


def refuse_new_forms(hint: Any) -> None:
    """Raise TypeError if an annotation has a form that msgspec would get wrong. The fields of records are not searched."""
    for part in _parts(hint):
        _refuse_recursion(part)
        _refuse_ignored_default(part)
        _refuse_variadic(part)


def _refuse_recursion(part: Any) -> None:
    if _is_recursive(part):
        name = _kind(part).__name__
        raise TypeError(
            f"msgspec cannot decode the type alias {name}, because it refers to itself: write `Any` in place of {name} "
            "in its definition, or use a dataclass that contains itself"
        )


def _refuse_ignored_default(part: Any) -> None:
    """Refuse a generic class or alias without arguments, unless the defaults of its parameters are plain data anyway."""
    if get_origin(part) is not None or not (isinstance(part, type) or is_alias(part)):
        return
    for parameter in _parameters(part):
        has_default = hasattr(parameter, "has_default") and parameter.has_default()
        # msgspec uses a bound, and the values of other classes are then refused.
        if has_default and not getattr(parameter, "__bound__", None) and not _is_json(parameter.__default__):
            raise TypeError(
                f"msgspec ignores the default of the type parameter {parameter.__name__} of {part.__name__}, so its "
                f"values would arrive as plain data: name the type arguments, as in {part.__name__}[...]"
            )


def _refuse_variadic(part: Any) -> None:
    parameters = _parameters(get_origin(part))
    if any(isinstance(each, TypeVarTuple) for each in parameters) and len(get_args(part)) != len(parameters):
        raise TypeError(f"msgspec does not support the `*` parameter of {part}: use ordinary type parameters")


def _parameters(generic: Any) -> tuple[Any, ...]:
    parameters = getattr(generic, "__type_params__", ()) or getattr(generic, "__parameters__", ())
    # The classes of annotations themselves, such as `UnionType`, have a descriptor under that name.
    return parameters if isinstance(parameters, tuple) else ()


def _is_recursive(part: Any) -> bool:
    alias = _kind(part)
    return is_alias(alias) and any(_kind(each) is alias for each in _parts(_definition(alias)))


def _is_recursive_json(part: Any) -> bool:
    return _is_recursive(part) and _is_json(part)


def _is_json(hint: Any) -> bool:
    return all(is_alias(each) or _kind(each) in _JSON for each in _parts(hint))


def _kind(hint: Any) -> Any:
    return get_origin(hint) or hint


def _parts(hint: Any) -> list[Any]:
    """Return an annotation and all annotations in it, including the definitions of its aliases."""
    found: list[Any] = []
    waiting = [hint]
    while waiting:
        hint = waiting.pop()
        kind, arguments = _kind(hint), get_args(hint)
        if is_alias(kind) and not any(_kind(each) is kind for each in found):
            waiting.append(_definition(kind))
        found.append(hint)
        waiting += () if kind is Literal else arguments[:1] if kind is Annotated else arguments
    return found


def _definition(alias: Any) -> Any:
    try:
        return alias.__value__
    except NameError:
        # An alias is evaluated lazily, and may use a name that is not defined yet. msgspec reports that name later.
        mark_provisional()
        return object
