"""Checks the parameters of commands and queries, and the arguments of their calls."""

from __future__ import annotations

import inspect
import sys
from collections.abc import Callable
from typing import Any

from ..errors import ConfigurationError

if sys.version_info >= (3, 14):
    from annotationlib import Format

    _UNRESOLVED: dict[str, Any] = {"annotation_format": Format.FORWARDREF}
else:
    _UNRESOLVED: dict[str, Any] = {}

__all__ = ["function_signature", "require_arguments", "require_parameters"]


def function_signature(function: Callable[..., Any]) -> inspect.Signature:
    """`inspect.signature`, also if an annotation names a class that is not defined yet, as Python 3.14 allows."""
    return inspect.signature(function, **_UNRESOLVED)


def require_arguments(name: str, function: Callable[..., Any], *args: Any, **kwargs: Any) -> None:
    """Raises TypeError, with the name of the method, if an argument is missing or unknown."""
    try:
        function_signature(function).bind(*args, **kwargs)
    except TypeError as error:
        raise TypeError(f"{name}(): {error}") from None


def require_parameters(name: str, function: Callable[..., Any]) -> None:
    """Raises ConfigurationError if the calls of this method cannot be encoded."""
    if inspect.iscoroutinefunction(function) or inspect.isasyncgenfunction(function):
        raise ConfigurationError(
            f"{name} is asynchronous, but commands and queries run synchronously: remove `async`"
        )
    _, *parameters = function_signature(function).parameters.values()
    for parameter in parameters:
        if parameter.kind in (parameter.VAR_POSITIONAL, parameter.VAR_KEYWORD):
            raise ConfigurationError(
                f"{name} takes any number of arguments: name each, so that it can be encoded"
            )
        if parameter.annotation is parameter.empty:
            raise ConfigurationError(f"{name} does not say what {parameter.name!r} is: annotate it")
