"""`Change`: one thing that a command does to the state. Their encoding is a format of the log (docs/design/execution.md).

Names are the stored ones, so a rename changes no entry. A later release may add kinds and fields only under new rules.
"""

from __future__ import annotations

from typing import TypeAlias

import msgspec


class _Change(msgspec.Struct, array_like=True, gc=False):
    pass


class RowsWritten(_Change, tag=0):
    """keys: an encoded list. rows: an encoded list with a row for each key, or None if it is deleted."""

    owner: str
    attribute: str
    keys: msgspec.Raw
    rows: msgspec.Raw


class TableCleared(_Change, tag=1):
    owner: str
    attribute: str


class JobAdded(_Change, tag=2):
    queue: str
    id: int
    value: bytes
    is_delayed: bool


class TimeRead(_Change, tag=3):
    """No later command may get an earlier time. age_ns: that of the log then."""

    now_ns: int
    age_ns: int


class TimerSet(_Change, tag=4):
    """lag_ns: how far in the past the command wanted it."""

    id: int
    due_ns: int
    call: bytes
    lag_ns: int


class TimerCancelled(_Change, tag=5):
    id: int


class TimerFired(_Change, tag=6):
    """is_executed: False for a call of totora's own objects, which each node executes now."""

    id: int
    is_executed: bool


class EventEmitted(_Change, tag=7):
    owner: str
    stream: str
    position: int
    event: bytes


class QueriesWoken(_Change, tag=8):
    """key: None: all queries of the object."""

    owner: str
    key: str | int | None


class KeyUsed(_Change, tag=9):
    """The call has an idempotency key. is_new: keep its outcome; False: it was not executed, and gets the kept one."""

    key: str
    fingerprint: bytes
    command: str
    is_new: bool


Change: TypeAlias = (
    RowsWritten
    | TableCleared
    | JobAdded
    | TimeRead
    | TimerSet
    | TimerCancelled
    | TimerFired
    | EventEmitted
    | QueriesWoken
    | KeyUsed
)
