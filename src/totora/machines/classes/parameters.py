"""Checks the parameters of commands and queries, and the arguments of their calls."""

from __future__ import annotations

import inspect
import sys
from collections.abc import Callable
from typing import Any

from ...errors import ConfigurationError

# Since Python 3.14, an annotation may name a class that is not defined yet.
if sys.version_info >= (3, 14):
    from functools import partial

    from annotationlib import Format

    function_signature = partial(inspect.signature, annotation_format=Format.FORWARDREF)
    own_annotations = partial(inspect.get_annotations, format=Format.FORWARDREF)
else:
    function_signature = inspect.signature
    own_annotations = inspect.get_annotations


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
