"""`Group`: what the transactions of one state machine share."""

from collections.abc import Callable, Mapping, Sequence
from typing import Any, Protocol

from ...state.machine.steps import Steps
from ..store.changes import Change
from ..store.database import Database
from .draft import Draft, Encoded
from .kept import KeptRecords
from .lost_changes import LostChanges


class Calls(Protocol):
    """Encodes and executes the calls inside timers and idempotency keys (`stored_calls.StoredCalls`)."""

    def encode(self, replica: Any, method: str, args: Sequence[Any], kwargs: Mapping[str, Any]) -> bytes: ...

    def execute(self, call: bytes) -> Steps[Any]: ...

    def execute_timer(self, call: bytes) -> Steps[None]: ...

    def require_available(self, name: str) -> None: ...

    def identity(self, call: bytes) -> bytes: ...

    def may_repeat(self, call: bytes, error: Exception) -> bool: ...

    def result_type(self, command: str) -> bytes: ...


class Group:
    """The objects, data and settings that all transactions of one state machine share.

    objects: all objects by name, because a command may use any of them.
    stored: encodes and executes the calls inside timers and idempotency keys.
    version: the version in force (`version_numbers`).
    on_timer: tells the node that a timer was set. Any thread may call it.
    next_number: where numbers continue since the last restore from a backup, or 0 if there was none.
    restrict: refuses writes that contain an addition whose version is not in force. It is None while the latest version
        of this program is in force.
    """

    stored: Calls

    def __init__(self, objects: Mapping[str, Any], database: Database) -> None:
        self.objects = objects
        self.database = database
        self.kept = KeptRecords()
        self.lost_changes = LostChanges()
        self.version = self.next_number = 0
        self.restrict: Callable[[list[tuple[Draft, Encoded]], list[Change]], None] | None = None
        self.on_timer: Callable[[], None] = lambda: None


class Helpers(Protocol):
    """The threads of a node's process that may work for a command or query (`classes.caller.execution`)."""

    def is_here(self) -> bool: ...

    def before_query(self, name: str, timeout_s: float | None) -> None: ...


class Owner(Protocol):
    """What a transaction knows of the object whose method was called (`declaring.metadata.Metadata`)."""

    group: Group | None
    helpers: Helpers | None
