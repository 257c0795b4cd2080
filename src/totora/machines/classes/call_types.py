"""Defines how the calls of replicated objects are encoded in the log, and how they are executed.

Each method has its own struct type, whose fields are the parameters. Its tag contains the names of the object and the method.
"""

from __future__ import annotations

import inspect
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from copy import deepcopy
from functools import cache, partial
from inspect import Parameter
from types import MethodType, NoneType
from typing import Any, Final, get_args

import msgspec

from ...core.rules import Rule
from ...core.version_numbers import joined
from ...deferred import DEFERRED
from ...errors import ConfigurationError, VersionTooNew
from ...schema.annotations import require_safe
from ...schema.decoding import decoder_of
from ...schema.depth import DEPTH_MAX, is_too_deep
from ...schema.evolution import evolved
from ...schema.exact import exact_test, never
from ...schema.fitting import Unfit, unreadable_additions
from ...schema.generics import arguments, filled_in
from ...schema.interface import CallTypes
from ...schema.model_unions import with_unions
from ...schema.models import encode, is_model
from ...schema.schema import Schema
from ...schema.schema_reader import schema_of, unsupported
from ...schema.translation import ToStored
from ...schema.type_info import has_models, types_in
from ..store.steps import Steps, advance, steps_of
from ..transactions.running import HERE, running_here
from ..transactions.transaction import Transaction
from ..values.hints import custom_types, format_type, may_change, refused, resolved
from ..values.unset_fields import (
    completed,
    has_added_fields,
    incomplete_records,
    may_be_incomplete,
    set_added_fields,
)
from .conversion import transaction_for
from .finished import require_finished_call
from .metadata import is_ready_made
from .replicated import Method, Replicated
from .tables.results import as_dicts, encode_with_tables, with_table_as_dict

RESULT_DEPTH_MAX: Final = DEPTH_MAX + 10
"""A result may have the deepest row inside a few collections or records."""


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
        self.replica, self.method = replica, method
        self.since = joined(replica.__totora__.lifetime.since, method.since)
        self.version = joined(replica.__totora__.lifetime.since, method.version)
        self.removed = min(filter(None, (replica.__totora__.lifetime.removed, method.removed)), default=0)
        kind = type(replica)
        hints = resolved(method.function, f"{kind.__name__}.{method.name}")
        owner = next(base for base in kind.__mro__ if vars(base).get(method.name) is method)
        scope = arguments(kind, owner)
        hints = {name: filled_in(hint, scope, mark=name != "return") for name, hint in hints.items()}
        if method.changes:
            _require_encodable(f"{kind.__name__}.{method.name}", hints)
        else:
            _require_safe(f"{kind.__name__}.{method.name}", hints)
        steps = steps_of(method.function)
        self.returns = hints.get("return", Any) if steps is None else get_args(hints["return"])[-1]
        if replica.__totora_transactional__:
            self.returns = as_dicts(self.returns)
        _, *parameters = inspect.signature(method.function).parameters.values()
        tag = f"{replica.__totora__.name}.{method.name}"
        # All classes that derive from a generic class share its methods, but have different argument types.
        key = (kind, tag) if scope else tag
        if key not in method.messages:
            message = _message(tag, parameters, hints)
            if method.added or method.renamed:  # Each declaration drops the analyses of all types.
                evolved(added=method.added, renamed=method.renamed)(message)
            method.messages[key] = message
        self.message: Any = method.messages[key]
        self.schema: Schema | None = None
        if method.changes and not is_ready_made(owner):
            self.schema = schema_of(self.message, "the command")
            self.version = joined(self.version, *self.schema.versions)
        function = method.function if steps is None else _first_step(steps)
        if names := [parameter.name for parameter in parameters if parameter.kind == parameter.KEYWORD_ONLY]:
            function = _with_names(function, names)
        if self.schema is not None and has_added_fields(self.message):
            function = _with_added_fields(function)
        if replica.__totora_transactional__ and may_change(self.returns):
            function = with_table_as_dict(function)
        if self.schema is not None and may_be_incomplete(self.returns):
            function = _with_complete_result(function)
        unchecked = function
        if not is_ready_made(owner):
            function = _requiring_finished(function, tag, changes=method.changes)
        only_finished = function
        if steps is None and may_change(self.returns):
            function = _copying_result(function, self.returns, tag, changes=method.changes)
        if replica.__totora_transactional__ and method.changes:
            function = _checking_result(unchecked, function, self.returns, tag)
        self.types = CallTypes(method.changes)
        if not is_ready_made(owner):
            self.types = CallTypes(
                method.changes, self.schema or _query_schema(self.message), result_schema(self.returns)
            )
            function = _with_stored_result(function, self.types.result, tag, changes=method.changes)
        if replica.__totora_transactional__ and method.changes:
            function = _refusing_additions(function, self.types.result, tag)
        if replica.__totora_transactional__:
            function = _in_transaction(function, writes=method.changes)
        if method.changes and function is only_finished:
            # No wrapper reads this result. The applier and `StoredCalls.start` check it, which saves a call for each command.
            function = unchecked
        self.run: Callable[..., Any] = MethodType(function, replica)


def _first_step(steps: Callable[..., Steps[Any]]) -> Callable[..., Any]:
    return lambda *values: advance(steps(*values))


def _requiring_finished(function: Callable[..., Any], name: str, *, changes: bool) -> Callable[..., Any]:
    """Wrap a method so that it fails if it returns a coroutine or a generator."""

    def run(*values: Any) -> Any:
        result = function(*values)
        if type(result) in DEFERRED:
            require_finished_call(values[0], name, result, changes=changes)
        return result

    return run


def _in_transaction(function: Callable[..., Any], *, writes: bool) -> Callable[..., Any]:
    """Wrap a method of a transactional object. This is the outermost wrapper, so a bad result undoes the command too."""

    def run_command(*values: Any) -> Any:
        if (new := HERE.call.new_command) is not None:
            return new(values[0].__totora__).run(function, values)
        return transaction_for(values[0], True).run(function, values)

    def run_query(*values: Any) -> Any:
        """It is no entry, so the latest rules apply, and it has nothing to commit."""
        return Transaction(values[0].__totora__, False).execute(function, values)

    return run_command if writes else run_query


def _checking_result(
    function: Callable[..., Any], as_plain: Callable[..., Any], returns: Any, name: str
) -> Callable[..., Any]:
    """Wrap a transactional command so that it fails if its caller could not get its result, and returns a copy otherwise.

    as_plain: the command with the checks of a plain class. They apply while members have that class.
    """
    decode = None if returns is Any else _result_decoder(returns, name)
    allows_none = returns in (Any, NoneType)
    is_exact = exact_test(returns) if decode is not None and may_change(returns) else never

    def run(*values: Any) -> Any:
        if (transaction := HERE.call.transaction) is not None and not transaction.is_atomic:
            return as_plain(*values)
        result = function(*values)
        if result is None and allows_none:
            return None
        try:
            if is_exact(result) and result is not None and transaction and transaction.is_recorded:
                return msgspec.Raw(encode(result))  # The log needs only its bytes.
            if is_too_deep(encoded := encode_with_tables(result), RESULT_DEPTH_MAX):
                raise ValueError(f"it has more than {RESULT_DEPTH_MAX} levels")
            return _untyped_copy(result, encoded) if decode is None else decode(encoded)
        except Exception as error:
            # No coroutine or generator can be encoded, so they are all found here.
            require_finished_call(values[0], name, result, changes=True)
            raise ConfigurationError(
                f"{name} failed, because its result cannot be sent as {format_type(returns)}: {error}"
            ) from error

    return run


def _refusing_additions(function: Callable[..., Any], schema: Schema, name: str) -> Callable[..., Any]:
    """Wrap a transactional command so that it fails if the previous release could not read its result, which nodes keep."""
    if max(schema.versions) == 1:
        return function
    fitting_at = cache(partial(unreadable_additions, schema))

    def run(replica: Replicated, *values: Any) -> Any:
        result, transaction = function(replica, *values), HERE.call.transaction
        version = replica.program_version or 1
        if transaction is not None and transaction.keeps_to_version and (fitting := fitting_at(version)):
            try:
                fitting(encode(result))
            except Unfit as unfit:
                why = f"{name} cannot return this value{unfit.path and f' in `{unfit.path[1:]}`'} before that version is in force"
                raise VersionTooNew(max(schema.versions), why) from None
        return result

    return run


def _untyped_copy(result: Any, encoded: bytes) -> Any:
    """A copy of a result. The room on the stack differs between replicas, so it must not decide whether the command fails."""
    try:
        return deepcopy(result)
    except RecursionError:
        return msgspec.msgpack.decode(encoded)


def _with_added_fields(function: Callable[..., Any]) -> Callable[..., Any]:
    """Wrap a command so that the records in its arguments have their added fields, like those in a restored state."""

    def run(replica: Replicated, *values: Any) -> Any:
        set_added_fields(values)
        return function(replica, *values)

    return run


def _with_complete_result(function: Callable[..., Any]) -> Callable[..., Any]:
    """Wrap a command so that equal results have equal digests, whichever fields are unset on this replica."""

    def run(*values: Any) -> Any:
        result = function(*values)
        if not incomplete_records(result):
            return result
        running = running_here()
        return result if running is not None and running.rules < Rule.MODEL_RESULTS else completed(result)

    return run


def _with_stored_result(
    function: Callable[..., Any], schema: Schema, name: str, *, changes: bool
) -> Callable[..., Any]:
    """Wrap a function so that it returns its result encoded, if clients of earlier versions need it translated."""
    # Clients ignore added fields, except in closed records.
    translate = (
        ToStored(schema, 1) if any(record.is_closed for record in schema.records) else ToStored(schema)
    )
    if not translate.is_needed:
        return function

    def stored_form(result: Any) -> Any:
        encoded = encode(result)
        stored = translate(encoded)
        return result if stored == encoded else msgspec.Raw(stored)

    return _converting_result(function, stored_form, name, changes=changes)


def _converting_result(
    function: Callable[..., Any], convert: Callable[[Any], Any], name: str, *, changes: bool
) -> Callable[..., Any]:
    """Wrap a function so that it converts its result. An error of that step must not look like one of the command."""

    def run(*values: Any) -> Any:
        result = function(*values)
        try:
            return convert(result)
        except Exception as error:
            running, transaction = running_here(), HERE.call.transaction
            has_effect = changes and (transaction is None or not transaction.is_atomic)
            if not has_effect or (running is not None and running.rules < Rule.UNSENT_RESULTS):
                raise
            raise ConfigurationError(f"{name} took effect, but its result cannot be sent: {error}") from error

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


def _result_decoder(returns: Any, name: str) -> Callable[[bytes], Any]:
    """Raises ConfigurationError for an invalid annotation, or one with a model that is not supported."""
    if models := list(filter(is_model, custom_types(returns))):
        raise ConfigurationError(f"the result of {name} {refused(models, 'which cannot be sent')}")
    try:
        return decoder_of(returns)
    except TypeError as error:
        raise unsupported(f"the result of {name}:", returns, error) from error


def _returning_models(function: Callable[..., Any]) -> Callable[..., Any]:
    """Wrap a command so that its result is not compared with the error that earlier releases make of a model."""

    def run(*values: Any) -> Any:
        running = running_here()
        if running is not None and running.rules < Rule.MODEL_RESULTS:
            running.omit_result()
        return function(*values)

    return run


def _copying_result(
    function: Callable[..., Any], returns: Any, name: str, *, changes: bool
) -> Callable[..., Any]:
    """Wrap a function so that it returns a copy of its result. The result may be a part of the state, and is kept by the caller
    and in the session.

    name: the name of the method, for the error if the result does not match the annotation.
    changes: whether the method is a command.
    """
    if returns is Any:
        return _converting_result(function, deepcopy, name, changes=changes)
    decode, is_exact = _result_decoder(returns, name), never if changes else exact_test(returns)
    if changes and has_models(returns):
        function = _returning_models(function)

    def run(*values: Any) -> Any:
        result = function(*values)
        try:
            if HERE.call.is_for_client and HERE.call.transaction and result is not None and is_exact(result):
                return msgspec.Raw(encode(result))
            return decode(encode_with_tables(result))
        except Exception as error:
            running = running_here()
            if running is not None and running.rules < Rule.CHECKED_RESULTS:
                raise
            # Replicas compare this text. A different text needs a new number in `core.rules.RULES`.
            done = "took effect, but its result" if changes else "returned a value that"
            raise ConfigurationError(
                f"{name} {done} is not of type {format_type(returns)}, as the method says: {error}"
            ) from error

    return run
