"""`Callee`: a command or query that `totora call` can run, with the types of its arguments and its result."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import partial
from inspect import BoundArguments, Parameter, Signature
from typing import Any, Final, NamedTuple

import msgspec

from ...classes.declaring.call_types import CallType
from ...classes.declaring.listing import Handle
from ...classes.declaring.metadata import is_ready_made, object_name, value_types_of
from ...classes.declaring.replicated import Replicated
from ...classes.objects import Objects
from ...classes.ready_made.plain import Counter
from ...objects import Dict, Queue, Set
from ...raft.methods.method import Method, methods_of
from ...raft.methods.parameters import function_signature
from ...raft.schema.json_scalars import parse
from ...raft.schema.json_values import JsonForm


class Callee(NamedTuple):
    """method: has `using`. hints: the types of the parameters. returns: that of the result."""

    method: Any
    signature: Signature
    hints: dict[str, Any]
    returns: Any


_NUMBER: Final = re.compile(r"(?:0|[1-9][0-9]*)(?:\.[0-9]+)?(?:[eE][-+]?[0-9]+)?")
"""A number of JSON without a sign."""

_VALUE: Final = object()
"""Stands for the type of the values of an object."""

_READY_MADE: Final[dict[type, dict[str, tuple[dict[str, Any], Any]]]] = {
    Dict: {
        "get": ({"key": str}, _VALUE),
        "put": ({"key": str, "value": _VALUE, "ttl_s": float}, int),
        "delete": ({"key": str}, bool),
        "size": ({}, int),
    },
    Set: {
        "add": ({"member": _VALUE}, bool),
        "remove": ({"member": _VALUE}, bool),
        "has": ({"member": _VALUE}, bool),
        "size": ({}, int),
    },
    Queue: {"put": ({"value": _VALUE, "delay_s": float}, int)},
}
"""The methods that need no process that stays, with their parameters and results. Times in seconds are optional."""


def callees(objects: Iterable[Replicated | Handle], whole: Objects) -> dict[str, Callable[[], Callee]]:
    """By `object.method`, a function that describes it."""
    found: dict[str, Callable[[], Callee]] = {}
    for name, replica in whole.listed.items():
        if type(replica) is Counter or not is_ready_made(type(replica)):
            for method in methods_of(type(replica)):
                found[f"{name}.{method.name}"] = partial(_of_class, replica, method)
    for handle, kind in _handles(objects):
        for name in _READY_MADE[kind]:
            found[f"{object_name(handle.machine)}.{name}"] = partial(_of_handle, handle, kind, name)
    return found


def _handles(objects: Iterable[Any]) -> Iterator[tuple[Any, type]]:
    """The ready-made objects, also those within `Since` and `Batteries`."""
    for each in objects:
        if kind := next((kind for kind in _READY_MADE if isinstance(each, kind)), None):
            yield each, kind
        elif isinstance(each, tuple | list):
            yield from _handles(each)
        elif not isinstance(each, Replicated) and isinstance(each, Handle):
            yield from _handles(getattr(each, "__dict__", {}).values())


def _of_class(replica: Replicated, method: Method[..., Any]) -> Callee:
    kind = CallType(replica, method)
    _, *parameters = function_signature(method.function).parameters.values()
    hints = {field.name: field.type for field in msgspec.structs.fields(kind.message)}
    return Callee(getattr(replica, method.name), Signature(parameters), hints, kind.returns)


def _of_handle(handle: Any, kind: type, name: str) -> Callee:
    declared, returns = _READY_MADE[kind][name]
    value_hint = value_types_of(handle.machine).hint
    parameters = [
        Parameter(each, Parameter.KEYWORD_ONLY, default=0)
        if each.endswith("_s")
        else Parameter(each, Parameter.POSITIONAL_OR_KEYWORD)
        for each in declared
    ]
    hints = {each: value_hint if hint is _VALUE else hint for each, hint in declared.items()}
    return Callee(
        getattr(handle, name), Signature(parameters), hints, value_hint if returns is _VALUE else returns
    )


def arguments_of(callee: Callee, words: Sequence[str]) -> BoundArguments:
    """The arguments for the words `JSON` and `NAME=JSON`. Raises ValueError."""
    positional: list[str] = []
    named: dict[str, str] = {}
    for word in words:
        name, is_named, text = word.partition("=")
        if not is_named or not name.isidentifier():
            positional.append(word)
        elif name in named or name not in callee.hints:
            raise ValueError(
                f"{name!r} is given twice" if name in named else f"there is no parameter {name!r}"
            )
        else:
            named[name] = text
    try:
        bound = callee.signature.bind(*positional, **named)
    except TypeError as error:
        raise ValueError(str(error)) from None
    for name, text in bound.arguments.items():
        try:
            bound.arguments[name] = _value_of(text, JsonForm(callee.hints[name]))
        except (TypeError, ValueError) as error:
            raise ValueError(f"{name}: {error}") from error
    return bound


def _value_of(text: str, form: JsonForm) -> Any:
    """Text needs no quotes, unless it could be a mistake in JSON or in an option."""
    try:
        return form.from_json(parse(text), validate=True)
    except ValueError as error:
        if _is_meant_as_json(text.strip(), form):
            if _NUMBER.fullmatch(text.strip().removeprefix("-")) and _is_valid_as_text(text, form):
                raise ValueError(f"{error}; double quotes make it text: '\"{text:.60}\"'") from None
            raise
        try:
            return form.from_json(text, validate=True)
        except ValueError as as_text:
            raise (as_text if "is not JSON" in str(error) else error) from None


def _is_valid_as_text(text: str, form: JsonForm) -> bool:
    try:
        form.from_json(text, validate=True)
    except ValueError:
        return False
    return True


def _is_meant_as_json(word: str, form: JsonForm) -> bool:
    if _NUMBER.fullmatch(word):
        return form.takes_numbers(are_integers=word.isdecimal())
    return word.startswith(("{", "[", '"', "-")) or word == "null"
