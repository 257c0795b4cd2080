"""Replaces the type variables of generic classes by the types that a class uses for them.

class Stack(Replicated, Generic[T]): ...        # `push(self, item: T)`
class Animals(Stack[Animal]): ...               # here T is Animal
"""

from collections.abc import Mapping
from typing import Annotated, Any, Final, Generic, TypeVar, get_args, get_origin

import msgspec

VARIABLE: Final = "type variable"
"""The key in `msgspec.Meta.extra` for the name of a type variable that was replaced by `Any`."""


def arguments(hint: Any, owner: type) -> Mapping[Any, Any]:
    """Return the types that a class, which may have type arguments, uses for the type variables of its base class
    `owner`.
    """
    kind = get_origin(hint) or hint
    scopes = {kind: dict(zip(getattr(kind, "__parameters__", ()), get_args(hint), strict=False))}
    for derived in kind.__mro__:
        scope = scopes.setdefault(derived, {})
        for base in getattr(derived, "__orig_bases__", ()) if "__orig_bases__" in vars(derived) else ():
            origin = get_origin(base)
            if origin is None or origin is Generic:
                continue
            given = (filled_in(argument, scope) for argument in get_args(base))
            scopes.setdefault(origin, dict(zip(getattr(origin, "__parameters__", ()), given, strict=False)))
    return scopes.get(owner, {})


def filled_in(hint: Any, scope: Mapping[Any, Any], *, mark: bool = False) -> Any:
    """Replace the type variables in a type by their values in `scope`.

    mark: replace unknown type variables by Any, annotated with their names for `schema.lossless`. Only values that can
        be decoded without a type are allowed there.
    """

    def argument(variable: Any) -> Any:
        if variable in scope:
            return scope[variable]
        is_open = isinstance(variable, TypeVar) and not variable.__bound__ and not variable.__constraints__
        if mark and is_open:
            return Annotated[Any, msgspec.Meta(extra={VARIABLE: variable.__name__})]
        return variable

    if isinstance(hint, TypeVar):
        return argument(hint)
    variables = getattr(hint, "__parameters__", ())
    # A generic class without arguments has type variables too, but needs no replacement.
    if not variables or (isinstance(hint, type) and get_origin(hint) is None):
        return hint
    generic: Any = hint
    return generic[tuple(map(argument, variables))]
