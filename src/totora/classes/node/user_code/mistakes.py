"""Finds mistakes in calls while they run, for `Service.testing` and `totora run --dev`. Other nodes do not load this.

A command that every node executes must not read a real clock or draw random numbers. The other mistakes are those that
transactional objects cannot undo or prevent: changes of plain objects by a query or by a command that fails, and data
in attributes that are not stored.
"""

import logging
import sys
import threading
import time
import warnings
from collections.abc import Callable, Generator, Iterable, Iterator, Mapping
from contextlib import contextmanager, suppress
from functools import partial, wraps
from inspect import unwrap
from itertools import count, takewhile
from pathlib import Path
from traceback import walk_stack, walk_tb
from types import FrameType
from typing import Any, Final, NamedTuple

from ....errors import LocalFailure, describe_error
from ....raft.api.pending import warning_of_dropped_calls
from ....raft.system.log_messages import log_event
from ....raft.wire.texts import escaped
from ....schema.decoding import decoder_of
from ....schema.models import encode
from ....state.determinism.callers import caller_of, package_of
from ....state.fingerprint.program import is_library, is_reserved
from ....state.machine.buckets import Buckets
from ....state.machine.listing import Listed
from ....state.machine.steps import finish
from ....state.methods.call import Call
from ....types import NodeId
from ...declaring.call_types import CallType
from ...declaring.metadata import is_ready_made, object_name
from ...declaring.replicated import Replicated
from ...objects import Objects
from ...plain.cycles import SpanningTree, has_cycle
from ...plain.unsaved import observe
from ...transactions.running import HERE
from ...transactions.sent_records import WATCHERS, watching
from ...values.attributes import Attribute, state_of
lazy from ....state.determinism.interception import Report, Source, intercepted

BUDGET_S: Final = 2.0
SHARE: Final = 0.1
"""The share of the time that checks for mistakes may use beyond `BUDGET_S`. Further calls run unchecked."""

FIRST_CALLS: Final = 3
"""This many first calls of each method are checked even if others have used up the processor time for checks."""

ERRORS_MAX: Final = 100
"""The maximum number of warnings that `warning_of_mistakes` raises at its end, if a filter has made them errors."""

LOGGING: Final = frozenset(
    ("logging", "warnings", "loguru", "structlog", "sentry_sdk", "opentelemetry", "prometheus_client")
)
"""The packages that may read clocks and draw IDs within a command, because they do not return them.

The same holds for the handlers and filters that they call.
"""

_INSTALLED: Final = frozenset(("site-packages", "dist-packages"))

_Line = tuple[FrameType, int]


class _Mistake(NamedTuple):
    """What a command did wrong and how to correct it, and the line of the user that did it."""

    cause: str
    file: str
    line: int
    module: str


@contextmanager
def warning_of_mistakes(objects: Objects, execute_on: str | None) -> Generator[None]:
    """Give a RuntimeWarning for each mistake and each failed timer. If a filter makes it an error, the end of the block
    raises it.
    """
    errors: dict[str, None] = {}

    def warn(mistake: _Mistake) -> None:
        mistake = mistake._replace(cause=escaped(mistake.cause), file=escaped(mistake.file))
        try:
            warnings.warn_explicit(mistake.cause, RuntimeWarning, mistake.file, mistake.line, mistake.module)
        except RuntimeWarning:
            # A filter has made the warning an error. It is raised later, so that it does not become the command's
            # outcome.
            if len(errors) < ERRORS_MAX:
                errors[f"{mistake.file}:{mistake.line}: {mistake.cause}"] = None

    def timer_failed(command: str, error: Exception) -> None:
        cause = _failed_timer(command, error)
        line = _users_line(reversed(list(walk_tb(error.__traceback__))))
        warn(_mistake_at(line, cause) if line else _Mistake(cause, command, 0, ""))

    objects.wrap_calls(_Checks(objects, warn, execute_on).wrap)
    objects.program.stored.on_timer_error = timer_failed
    objects.group.lost_changes.warn = lambda change: warn(_Mistake(change.cause, *change.line))
    objects.group.lost_changes.check_thoroughly()
    dropped_calls = warning_of_dropped_calls(lambda cause, line: warn(_Mistake(cause, *line)))
    with watching(objects.group.lost_changes), dropped_calls:
        yield
    if errors:
        raise RuntimeWarning("\n".join(errors))


def checked_objects(node: NodeId, replicas: Iterable[Listed], execute_on: str | None = None) -> Objects:
    """Return the state machine for `--dev`, whose node has no peers.

    It logs the event `unsafe_command` for each mistake.
    """

    def log(mistake: _Mistake) -> None:
        fields = {"file": mistake.file, "line": mistake.line, "cause": mistake.cause}
        log_event(logging.WARNING, "unsafe_command", {"node": node, **fields})

    objects = Objects(replicas, needs_marks=False)
    objects.wrap_calls(_Checks(objects, log, execute_on).wrap)
    # Lost changes need no reporter here, because every node logs those that it finds.
    objects.group.lost_changes.check_thoroughly()
    # The watcher is never removed, because the process ends with its node.
    WATCHERS.append(objects.group.lost_changes)
    return objects


class _Checks:
    """Wraps commands and queries with the checks for mistakes, within a budget of processor time.

    report: is called after the call, in its thread, once for each faulty line. It must not raise an exception.
    """

    def __init__(self, objects: Objects, report: Callable[[_Mistake], None], execute_on: str | None) -> None:
        self._replicas: Final = [each for each in objects.objects.values() if not is_ready_made(type(each))]
        self._owners: Final = [*self._replicas, *dict.fromkeys(objects.signature.classes)]
        self._timers: Final = objects.timers
        self._report: Final = report
        self._reported: Final[set[tuple[str, int]]] = set()
        self._found: Final[list[_Mistake]] = []
        self._budget_s, self._refilled_s = BUDGET_S, time.monotonic()
        if objects.program.plain_classes or execute_on == "all":
            with intercepted(lambda source, frame: None):
                # The first interception searches all modules. Do that now, or the first command would be reported as
                # slow.
                pass

    def wrap(self, kind: CallType) -> Callable[..., Any]:
        calls, run = count(1), kind.run
        check = self._run_command if kind.method.changes else self._run_query

        @wraps(run)
        def checked(*values: Any) -> Any:
            if next(calls) > FIRST_CALLS and not self._has_budget():
                return run(*values)
            began_s = time.thread_time()
            try:
                return check(kind, run, values)
            finally:
                self._budget_s -= time.thread_time() - began_s
                with suppress(IndexError):  # The thread of a slow query may empty the list at the same time.
                    while self._found:
                        self._report(self._found.pop(0))

        return checked

    def _has_budget(self) -> bool:
        before_s, self._refilled_s = self._refilled_s, time.monotonic()
        self._budget_s = min(BUDGET_S, self._budget_s + max(0, self._refilled_s - before_s) * SHARE)
        return self._budget_s > 0

    def _note(self, mistake: _Mistake) -> None:
        if (position := (mistake.file, mistake.line)) not in self._reported:
            self._reported.add(position)
            self._found.append(mistake)

    def _run_query(self, kind: CallType, run: Callable[..., Any], values: tuple[Any, ...]) -> Any:
        before = dict(self._state())
        try:
            return run(*values)
        finally:
            changed, view = self._changed_since(before), HERE.call.view
            # If the query's view of the state is outdated, commands ran during the query, and they may have made the
            # changes.
            if changed and not (view is not None and view.is_outdated):
                self._note(_mistake_in(kind, _changing_query(kind.message.__name__, changed)))

    def _run_command(self, kind: CallType, run: Callable[..., Any], values: tuple[Any, ...]) -> Any:
        unstored = _unstored(kind.replica)
        try:
            is_at_leader_alone = HERE.call.new_command is not None
            return run(*values) if is_at_leader_alone else self._run_on_every_node(kind, run, values)
        finally:
            for attribute, seen in _unstored(kind.replica).items():
                if seen != unstored.get(attribute):
                    self._note(_mistake_in(kind, _unstored_change(kind.message.__name__, attribute)))

    def _run_on_every_node(self, kind: CallType, run: Callable[..., Any], values: tuple[Any, ...]) -> Any:
        """Run a command that every node executes. Report clocks, random numbers, and changes before an error.

        Clocks and random functions are replaced only during the command, because tools such as freezegun replace them
        too.
        """
        name, thread, outer = kind.message.__name__, threading.get_ident(), sys._getframe().f_code

        def listen(source: Source, frame: FrameType) -> Report | None:
            if threading.get_ident() == thread and caller_of(frame) is not None:
                stack = list(takewhile(lambda each: each[0].f_code is not outer, walk_stack(frame)))
                if not any(map(_is_exempt, stack)) and (line := _users_line(stack)):
                    return partial(self._note, _mistake_at(line, _nondeterministic(name, source)))
            return None

        before, timers = dict(self._state()), (self._timers.last, len(self._timers.dues))
        try:
            with intercepted(listen, self._owners):
                return run(*values)
        except LocalFailure:
            # A partial change does no harm after this error, because the node stops and discards its state.
            raise
        except Exception as error:
            line = _users_line(reversed(list(walk_tb(error.__traceback__))))
            changed = self._changed_since(before)
            if (self._timers.last, len(self._timers.dues)) != timers:
                changed.append("the timers")
            if changed and line:
                self._note(_mistake_at(line, _partial_change(name, changed, error)))
            raise

    def _changed_since(self, before: Mapping[tuple[str, Attribute], bytes]) -> list[str]:
        return [key[0] for key, after in self._state() if _differ(key[1], before.get(key), after)]

    def _state(self) -> Iterator[tuple[tuple[str, Attribute], bytes]]:
        """Yield the encoded attributes of all plain objects, because a command may change other objects."""
        for replica in self._replicas:
            # A transactional object needs no comparison, because a failed command leaves it unchanged.
            if replica.__totora_transactional__:
                continue
            for name, attribute in state_of(type(replica)).attributes.items():
                with suppress(Exception):  # Snapshots report values that cannot be encoded.
                    value = getattr(replica, name)
                    encoded = _encoded(attribute, dict(value) if isinstance(value, Buckets) else value)
                    yield (f"{object_name(replica)}.{attribute.public}", attribute), encoded


def _mistake_at(line: _Line, cause: str) -> _Mistake:
    frame, number = line
    return _Mistake(cause, frame.f_code.co_filename, number, str(frame.f_globals.get("__name__", "")))


def _mistake_in(kind: CallType, cause: str) -> _Mistake:
    """Build a mistake whose exact line is not known, at the first line of its method."""
    function = unwrap(kind.method.function)
    return _Mistake(
        cause, function.__code__.co_filename, function.__code__.co_firstlineno, function.__module__
    )


def _unstored(replica: Replicated) -> dict[str, list[object]]:
    """Return the content of the attributes of a transactional object that are not annotated.

    Nodes check plain objects themselves.
    """
    if not replica.__totora_transactional__:
        return {}
    kind = type(replica)
    stored, package = state_of(kind).attributes, kind.__module__.partition(".")[0]
    return {
        f"{object_name(replica)}.{name}": observe(value, package)
        for name, value in {**vars(kind), **vars(replica)}.items()
        if name not in stored and not is_reserved(name) and not isinstance(value, Call | Replicated)
    }


def _encoded(attribute: Attribute, value: Any) -> bytes:
    """Encode a value for a comparison. A value with a cycle is encoded as a tree, as in a snapshot."""
    if attribute.layout.is_recursive and finish(has_cycle([value], attribute.layout)):
        tree = SpanningTree(attribute)
        return encode((finish(tree.build(value, ("", attribute.stored))), tree.links))
    return encode(value)


def _differ(attribute: Attribute, before: bytes | None, after: bytes) -> bool:
    """Whether two encodings of an attribute have different values.

    Bytes do not suffice, because a command that undoes its changes may leave a dictionary or a set in another order.
    """
    if before is None or before == after:
        return False
    with suppress(Exception):  # The value does not fit its annotation, or the user's `__eq__` fails.
        decode = decoder_of(attribute.hint)
        return bool(decode(before) != decode(after))
    return True


def _is_exempt(line: _Line) -> bool:
    """Whether everything that this frame calls may use clocks and random numbers.

    That holds for logging, and for the import of a module, which happens once whatever the state is.
    """
    return package_of(line[0]) in LOGGING or line[0].f_code.co_name == "<module>"


def _users_line(stack: Iterable[_Line]) -> _Line | None:
    """Return the innermost line of the user's own code, or else the outermost one of an installed package.

    Returns None if there are only libraries.
    """
    lines = [
        (frame, number)
        for frame, number in stack
        if caller_of(frame) is frame and not is_library(str(frame.f_globals.get("__name__", "")))
    ]
    own = (line for line in lines if _INSTALLED.isdisjoint(Path(line[0].f_code.co_filename).parts))
    return next(own, lines[-1] if lines else None)


def _nondeterministic(command: str, source: Source) -> str:
    remedy = "ctx.now" if source.is_clock else "ctx.uuid() or ctx.random"
    return (
        f"{command} calls {source.name}(), whose result is different on each node and after each restart: "
        f"write `ctx = totora.Context(self)` and use {remedy}, or pass the value as an argument"
    )


def _partial_change(command: str, attributes: list[str], error: Exception) -> str:
    return (
        f"{command} changes {', '.join(attributes)} and then raises {type(error).__name__}, which does not undo "
        "the change: derive the class from Transactional, or make all checks before the first change"
    )


def _failed_timer(command: str, error: Exception) -> str:
    return (
        f"the timer for {command} raised {describe_error(error)}. No caller gets this error, so an operator must retry it: "
        "correct the command, or catch the errors that you expect"
    )


def _changing_query(query: str, attributes: list[str]) -> str:
    return (
        f"the query {query} changes {', '.join(attributes)}, but only on the node that answers it: "
        "derive the class from Transactional, whose queries get copies, or make the change in a command"
    )


def _unstored_change(command: str, attribute: str) -> str:
    return f"{command} changes {attribute}, which is not stored, so a restart would lose it: annotate it in the class"
