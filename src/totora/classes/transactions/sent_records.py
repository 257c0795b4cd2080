"""Finds the parts of arguments, jobs, events and values of objects that are lost because they are not fields.

`require_whole` always refuses a loss that the receiver could not notice. `check_sent` also warns of any other attribute
that is no field. Only tests and `--dev` call that. Elsewhere a call pays only for the test `if WATCHERS`.
"""

from collections import deque
from collections.abc import Generator, Iterator
from contextlib import contextmanager, suppress
from functools import lru_cache
from typing import Any, Final

from ...errors import InvalidRequest
from ...raft.api.lines import Line, users_line
from ...raft.wire.entries import EntryCodec
from ...schema.lost_parts import ResultCheck
from ...schema.type_info import fields_of
from ..values.layout import layout_of
from ..values.row_codec import RowCodec
from ..values.written.check import failure_of
from .lost_changes import SEARCH_ERRORS, LostChange, LostChanges, RecordFinder, lost_attributes, no_field
from .running import HERE, running_here
from .sharing import record_finder

WATCHERS: Final[list[LostChanges]] = []
"""The objects that collect warnings about data that would not be stored. Only the last one gets new warnings."""


@contextmanager
def watching(reports: LostChanges) -> Generator[None]:
    """Send the warnings of `check_sent` about attributes that encoding loses to `reports` within the `with` block."""
    WATCHERS.append(reports)
    try:
        yield
    finally:
        WATCHERS.remove(reports)


def require_whole(codec: EntryCodec[Any], value: object, name: str) -> None:
    """Raise InvalidRequest if a job, an event or the call of a timer would lose a part. Call this after its encoding.

    If every node executes the command, the loss is only reported, because stored entries must keep their effect.

    name: the method that has received the value, for the message.
    """
    problem = None
    with suppress(ValueError, *SEARCH_ERRORS):
        problem = codec.lost_parts.problem(value)
    if problem is None:
        return
    cause, running = f"{name}: {problem}", running_here()
    if running is None or HERE.call.new_command is not None:
        raise InvalidRequest(cause)
    if running.group is not None and running.group.lost_changes.wants(name):
        running.group.lost_changes.add(name, LostChange(cause, users_line() or Line(name, 0, __name__)))


def report_changed_result(check: ResultCheck, result: object, name: str) -> None:
    """Let a test or the simulator report that the result of a command which every node executes would arrive changed.

    A real node does not check such a result. The command has taken effect, and its stored outcome must not change.

    name: the name of the command, for the message.
    """
    running = running_here()
    if (
        running is None
        or running.group is None
        or (report := running.group.lost_changes.on_changed_result) is None
    ):
        return
    try:
        with suppress(*SEARCH_ERRORS):
            check(result)
    except ValueError as error:
        cause = f"the result of {name} would arrive changed: {error}"
        report(name, LostChange(cause, users_line() or Line(name, 0, __name__)))


def check_sent(*values: object) -> None:
    """Report what the encoding of these values will lose, with the line that sends them. They may have any type."""
    for reports in WATCHERS[-1:]:  # A slice is safe even if another thread empties the list.
        with suppress(*SEARCH_ERRORS):
            for record in _outermost_records(values):
                _check_record(record, reports)


def _check_record(record: object, reports: LostChanges) -> None:
    record_type: type = type(record)
    search = _search_for(record_type)
    if search is None:
        return
    codec, records_in = search
    # Skip a record that cannot be encoded. Nothing has checked it yet, so it may contain itself.
    if records_in is not None and codec.content_of(record) is None:
        return
    for kind, name in lost_attributes(record, codec, records_in, reports):
        line = users_line() or Line(kind.__name__, 0, kind.__module__)
        reports.add((kind, name), LostChange(no_field(kind, name), line))


@lru_cache(maxsize=256)
def _search_for(kind: Any) -> tuple[RowCodec, RecordFinder] | None:
    """Return the codec and the record finder with which records of this class are searched for lost attributes.

    Returns None if such a record cannot have attributes besides its fields, or cannot be stored at all.
    """
    found: list[tuple[RowCodec, RecordFinder]] = []
    failure_of(lambda: found.append((RowCodec(kind), record_finder(layout_of(kind)))))
    return found[0] if found and found[0][0].unknown_attributes.is_possible else None


def _outermost_records(values: tuple[object, ...]) -> Iterator[object]:
    waiting: list[Any] = list(values)
    seen: set[int] = set()
    while waiting:
        value = waiting.pop()
        kind: type = type(value)
        if id(value) in seen:
            continue
        seen.add(id(value))
        if kind is dict:
            waiting += value.values()
        elif kind in (list, tuple, set, frozenset, deque):
            waiting += value
        elif fields_of(kind):
            yield value
