"""Defines how the calls of replicated objects are encoded in the log, and how they are executed.

Each method has its own struct type, whose fields are the parameters. Its tag contains the names of the object and the method.
"""

from __future__ import annotations

import inspect
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from inspect import Parameter
from types import MethodType
from typing import Any, get_args

import msgspec

from ...errors import ConfigurationError
from ...raft.core.version_numbers import joined
from ...raft.machine.steps import Steps, advance, steps_of
from ...raft.schema.annotations import require_safe
from ...raft.schema.evolution import evolved
from ...raft.schema.generics import arguments, filled_in
from ...raft.schema.interface import CallTypes
from ...raft.schema.model_unions import with_unions
from ...raft.schema.schema import Schema
from ...raft.schema.schema_reader import schema_of
from ...raft.schema.type_info import types_in
from ..values.hints import custom_types, may_change, refused, resolved
from ..values.unset_fields import has_added_fields, may_be_incomplete, set_added_fields
from .call_results import copying_result, requiring_finished, with_complete_result, with_stored_result
from .metadata import is_ready_made
from .replicated import Method, Replicated
from .tables.results import as_dicts, with_table_as_dict
from .transaction_calls import checking_result, in_transaction, refusing_additions


class CallType:
    """A method of an object.

    message: the struct type of its calls.
    schema: the schema of `message`; None: the method is a query, or belongs to totora.
    types: its part of the `Interface`.
    removed: the version that removed the method or its object; 0: none.
    run: the function that executes a call. Its arguments are the fields of the message.
        It raises `steps.Unfinished` if the method needs further steps.
    """

    __slots__ = (
        "message",
        "method",
        "removed",
        "replica",
        "returns",
        "run",
        "schema",
        "since",
        "types",
        "version",
    )

    def __init__(self, replica: Replicated, method: Method[..., Any]) -> None:
        self.replica = replica
        self.method = method
        lifetime = replica.__totora__.lifetime
        self.since = joined(lifetime.since, method.since)
        self.version = joined(lifetime.since, method.version)
        self.removed = min(filter(None, (lifetime.removed, method.removed)), default=0)

        kind = type(replica)
        declaring_class = next(base for base in kind.__mro__ if vars(base).get(method.name) is method)
        is_of_user = not is_ready_made(declaring_class)
        hints = resolved(method.function, f"{kind.__name__}.{method.name}")
        type_arguments = arguments(kind, declaring_class)
        hints = {name: filled_in(hint, type_arguments, mark=name != "return") for name, hint in hints.items()}
        if method.changes:
            _require_encodable(f"{kind.__name__}.{method.name}", hints)
        else:
            _require_safe(f"{kind.__name__}.{method.name}", hints)
        self.returns = _result_annotation(replica, method, hints)

        _, *parameters = inspect.signature(method.function).parameters.values()
        tag = f"{replica.__totora__.name}.{method.name}"
        # All classes that derive from a generic class share its methods, but have different argument types.
        key = (kind, tag) if type_arguments else tag
        if key not in method.messages:
            message = _message(tag, parameters, hints)
            if method.added or method.renamed:  # Each declaration drops the analyses of all types.
                evolved(added=method.added, renamed=method.renamed)(message)
            method.messages[key] = message
        self.message: Any = method.messages[key]
        self.schema: Schema | None = None
        if method.changes and is_of_user:
            self.schema = schema_of(self.message, "the command")
            self.version = joined(self.version, *self.schema.versions)

        self.types = CallTypes(method.changes)
        function = self._checked(self._plain_function(parameters), tag, is_of_user=is_of_user)
        self.run: Callable[..., Any] = MethodType(function, replica)

    def _plain_function(self, parameters: Sequence[Parameter]) -> Callable[..., Any]:
        """The method as a function of the fields of its message. Its result is not checked yet."""
        steps = steps_of(self.method.function)
        function = self.method.function if steps is None else _first_step(steps)
        keywords = [parameter.name for parameter in parameters if parameter.kind == parameter.KEYWORD_ONLY]
        if keywords:
            function = _with_names(function, keywords)
        is_command_of_user = self.schema is not None
        if is_command_of_user and has_added_fields(self.message):
            function = _with_added_fields(function)
        if self.replica.__totora_transactional__ and may_change(self.returns):
            function = with_table_as_dict(function)
        if is_command_of_user and may_be_incomplete(self.returns):
            function = with_complete_result(function)
        return function

    def _checked(self, unchecked: Callable[..., Any], tag: str, *, is_of_user: bool) -> Callable[..., Any]:
        """Add the wrappers for the result, from the innermost one on, and then the transaction. This also sets `types`."""
        changes = self.method.changes
        is_transactional = self.replica.__totora_transactional__
        only_finished = requiring_finished(unchecked, tag, changes=changes) if is_of_user else unchecked
        function = only_finished
        if steps_of(self.method.function) is None and may_change(self.returns):
            function = copying_result(function, self.returns, tag, changes=changes)
        if is_transactional and changes:
            function = checking_result(unchecked, function, self.returns, tag)
        if is_of_user:
            # After the wrappers above, because their errors explain an invalid annotation better.
            self.types = CallTypes(
                changes, self.schema or _query_schema(self.message), result_schema(self.returns)
            )
            function = with_stored_result(function, self.types.result, tag, changes=changes)
        if is_transactional and changes:
            function = refusing_additions(function, self.types.result, tag)
        if is_transactional:
            return in_transaction(function, self.method.function, writes=changes)
        if changes and function is only_finished:
            # No wrapper reads this result. The applier and `StoredCalls.start` check it, which saves a call for each command.
            return unchecked
        return function


def _result_annotation(replica: Replicated, method: Method[..., Any], hints: Mapping[str, Any]) -> Any:
    """What the caller gets. A method with steps is annotated with `Steps[result]`."""
    has_steps = steps_of(method.function) is not None
    returns = get_args(hints["return"])[-1] if has_steps else hints.get("return", Any)
    return as_dicts(returns) if replica.__totora_transactional__ else returns


def _first_step(steps: Callable[..., Steps[Any]]) -> Callable[..., Any]:
    return lambda *values: advance(steps(*values))


def _with_added_fields(function: Callable[..., Any]) -> Callable[..., Any]:
    """Wrap a command so that the records in its arguments have their added fields, like those in a restored state."""

    def run(replica: Replicated, *values: Any) -> Any:
        set_added_fields(values)
        return function(replica, *values)

    return run


def result_schema(returns: Any) -> Schema:
    """The schema of a result. Its annotation need not be one that msgspec supports."""
    try:
        is_supported = bool(types_in(returns))
    except NameError:
        is_supported = False
    return schema_of(returns, allows_custom=True) if is_supported else Schema("any")


def _query_schema(message: type) -> Schema:
    try:
        return result_schema(message)
    except ConfigurationError:  # A query that only nodes call may have any type.
        return Schema("any")


def _message(tag: str, parameters: Iterable[Parameter], hints: Mapping[str, Any]) -> type[msgspec.Struct]:
    """Create the struct type for the calls of a method. It takes the same arguments as the method. Raises ConfigurationError if
    they cannot be encoded.
    """
    positional: list[Any] = []
    named: list[Any] = []
    for parameter in parameters:
        hint = hints[parameter.name]
        with suppress(TypeError, NameError):  # A query that only nodes call may have any type.
            hint = with_unions(hint)
        field: tuple[Any, ...] = (parameter.name, hint)
        field = field if parameter.default is parameter.empty else (*field, parameter.default)
        (named if parameter.kind == parameter.KEYWORD_ONLY else positional).append(field)
    try:
        first = msgspec.defstruct(tag, positional, tag=tag, array_like=True, frozen=True)
        return msgspec.defstruct(tag, named, bases=(first,), kw_only=True) if named else first
    except (TypeError, ValueError) as error:
        raise ConfigurationError(f"the arguments of {tag} cannot be encoded: {error}") from error


def _require_encodable(name: str, hints: Mapping[str, Any]) -> None:
    """Raises ConfigurationError if a parameter of a command has a type that msgspec cannot encode."""
    for parameter, hint in hints.items():
        try:
            with_unions(hint)
        except TypeError as error:
            raise ConfigurationError(f"{name}: {error}") from error
        if parameter != "return" and (wrong := custom_types(hint)):
            raise ConfigurationError(
                f"{name}: {parameter!r} {refused(wrong, 'which cannot be sent to other nodes')}"
            )


def _require_safe(name: str, hints: Mapping[str, Any]) -> None:
    """A query may have any type, unless msgspec would crash on it. Raises ConfigurationError."""
    try:
        for hint in hints.values():
            require_safe(hint)
    except TypeError as error:
        raise ConfigurationError(f"{name}: {error}") from error


def _with_names(function: Callable[..., Any], names: Sequence[str]) -> Callable[..., Any]:
    """Wrap a function so that it gets its last arguments by name."""

    def run(replica: Replicated, *values: Any) -> Any:
        positional = len(values) - len(names)
        return function(replica, *values[:positional], **dict(zip(names, values[positional:], strict=True)))

    return run
