"""`Callee`: a command or query that `totora call` can run, with the types of its arguments and its result."""

import re
from collections.abc import Sequence
from inspect import BoundArguments, Signature
from typing import Any, Final, NamedTuple

from ...reasons import Reason, is_due_to
from ...schema.json_scalars import parse
from ...schema.json_values import JsonForm


class Callee(NamedTuple):
    """A command or query that `totora call` can run.

    method: sends the call. For a replicated object, it also has the method `using`.
    hints: the types of the parameters, by name.
    returns: the type of the result.
    """

    method: Any
    signature: Signature
    hints: dict[str, Any]
    returns: Any


_NUMBER: Final = re.compile(r"(?:0|[1-9][0-9]*)(?:\.[0-9]+)?(?:[eE][-+]?[0-9]+)?")
"""A number of JSON without a sign."""


def arguments_of(callee: Callee, words: Sequence[str]) -> BoundArguments:
    """Convert words of the command line, each `JSON` or `NAME=JSON`, to the arguments of a call.

    Raises ValueError if they do not fit its parameters.
    """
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
    """Parse one argument of the command line as JSON, or else as plain text. Raises ValueError if it is invalid.

    Text needs no quotes, unless it could be a mistake in JSON or in an option.
    """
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
            raise (as_text if is_due_to(error, Reason.NOT_JSON) else error) from None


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
