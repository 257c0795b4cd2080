"""Finds functions of users whose call does not run their body: coroutine, generator and asynchronous generator functions.

`require_immediate` refuses them where that is certain before the call. A decorator may run such a body or only pass it on, so
`require_finished` also checks what the call has returned.
"""

import inspect
from functools import cache, cached_property, partial
from types import AsyncGeneratorType, CoroutineType, FunctionType, GeneratorType, MethodType
from typing import Any, Final

from ..errors import ConfigurationError

DEFERRED: Final[dict[type, str]] = {
    CoroutineType: "a coroutine",
    GeneratorType: "a generator",
    AsyncGeneratorType: "an asynchronous generator",
}
"""The types that a function returns instead of running its body, each with its name for error messages.

Code that runs for each command looks a type up here directly, to save a function call.
"""

_DEFERRING: Final = inspect.CO_COROUTINE | inspect.CO_GENERATOR | inspect.CO_ASYNC_GENERATOR
_TRANSPARENT: Final = (staticmethod, classmethod, type(cache(int)))
"""The wrappers with `__wrapped__` that return what their function returns. Any other one may run a coroutine or a generator."""

_WRAPPERS_MAX: Final = 100
"""The maximum number of wrappers that `_innermost` follows, because a callable object may refer to itself."""


def _innermost(function: Any) -> Any:
    """Unwrap a callable, down to the function whose result a call of it certainly returns."""
    for _ in range(_WRAPPERS_MAX):
        # `isinstance` is avoided, because a proxy object would claim the class of the function that it wraps.
        kind: Any = type(function)
        if kind is MethodType:
            function = function.__func__
        elif kind is partial:
            function = function.func
        elif kind in _TRANSPARENT:
            function = function.__wrapped__
        elif type(call := inspect.getattr_static(kind, "__call__", None)) is FunctionType:
            function = call
        else:
            break
    return function


def is_asynchronous(function: object) -> bool:
    """Whether a call certainly returns a coroutine or an asynchronous generator, or the function declares that it does."""
    candidates = function, _innermost(function)
    return any(inspect.iscoroutinefunction(each) or inspect.isasyncgenfunction(each) for each in candidates)


def is_generator(function: object) -> bool:
    """Whether a call certainly returns a generator."""
    innermost = _innermost(function)
    return type(innermost) is FunctionType and inspect.isgeneratorfunction(innermost)


def may_be_generator(function: Any) -> bool:
    """Whether this is a generator function, or wraps one in a decorator that may run it or pass it on."""
    return is_generator(function) or is_generator(inspect.unwrap(function))


def require_synchronous(name: str, function: object) -> None:
    """Raise ConfigurationError if a function is asynchronous. A generator is allowed, for callers that iterate."""
    if is_asynchronous(function):
        raise ConfigurationError(f"{name} is asynchronous, but it runs synchronously: remove `async`")


def require_immediate(name: str, function: object) -> None:
    """Raise ConfigurationError if a call would certainly not run the body of the function."""
    inner = function.__func__ if type(function) is MethodType else function
    if type(inner) is FunctionType and not inner.__code__.co_flags & _DEFERRING:
        # Ordinary functions skip the slower checks below, because a callback is checked for each request.
        return
    require_synchronous(name, function)
    if is_generator(function):
        raise ConfigurationError(f"{name} is a generator, but nothing iterates over it: remove `yield`")


def require_finished(name: str, result: object) -> None:
    """Raise ConfigurationError if a call has returned a coroutine or generator, so that its body has not run."""
    if (what := DEFERRED.get(type(result))) is None:
        return
    if isinstance(result, CoroutineType):
        # Close the coroutine, or Python would also warn that it was never awaited.
        result.close()
    remedy = "remove `async`" if isinstance(result, CoroutineType) else "remove `yield`, or return a list"
    raise ConfigurationError(f"{name} returned {what}, so its body has not run: {remedy}")


def finished[T](name: str, result: T) -> T:
    """Return the result of a call, or raise ConfigurationError if it is a coroutine or generator."""
    require_finished(name, result)
    return result


def is_generator_expression(result: object) -> bool:
    """Whether a result is a generator expression, which means that the function that returned it has run."""
    return isinstance(result, GeneratorType) and result.gi_code.co_name == "<genexpr>"


def evaluated(name: str, result: Any) -> object:
    """Return the result of a call, with a generator expression turned into a list.

    The expression is evaluated at once, because it may read state that only the current thread may use. Raises
    ConfigurationError for any other generator, and for a coroutine.
    """
    return list(result) if is_generator_expression(result) else finished(name, result)


def require_uncached(name: str, function: Any, *, changes: bool) -> None:
    """Refuse a command or a query whose body a cache would skip, with ConfigurationError."""
    if not is_cached(function):
        return
    if changes:
        raise ConfigurationError(f"{name} has a cache, so a second call would have no effect: remove it")
    raise ConfigurationError(
        f"{name} has a cache, which keeps its result when the state changes: cache a function without self instead"
    )


def is_cached(member: Any) -> bool:
    """Whether a function, a method or a property remembers its results, or wraps one that does.

    The function of a `staticmethod` does not count, because it cannot read the state.
    """
    for _ in range(_WRAPPERS_MAX):
        # `isinstance` and `hasattr` would evaluate a lazy object, and a mock has every attribute.
        kind: Any = type(member)
        # The wrappers of functools and cachetools have `cache_clear`.
        if issubclass(kind, cached_property) or inspect.getattr_static(member, "cache_clear", None):
            return True
        if kind is property:
            member = member.fget
        elif kind is MethodType:
            member = member.__func__
        elif (member := inspect.getattr_static(member, "__wrapped__", None)) is None:
            break
    return False
