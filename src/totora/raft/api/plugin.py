"""The only place where the library names replicated objects. It loads them if a program passes some.

A client loads only the side of the caller. The optional parts of a node are in `raft.node.plugin`.
"""

from __future__ import annotations

from collections.abc import Callable
from importlib import import_module
from typing import Any, Protocol, cast

from ..wire.results import KeptOutcome
from .portal import Portal


class CallerSide(Protocol):
    """What `Node` and `Client` do with their argument `objects`. RENEWAL: the command that may pass the others."""

    RENEWAL: str

    def combine(self, objects: Any) -> Any: ...
    def bind(self, objects: Any, caller: Any, in_use: Callable[[], bool], *, is_starting: bool) -> None: ...
    def share_portal(self, objects: Any, portal: Portal) -> None: ...
    def guard_state(self, objects: Any, warn: Callable[[str], None] | None) -> None: ...
    def stored_decoder(self) -> Any: ...
    def require_key(self, key: object) -> None: ...
    def kept_result(self, objects: Any, name: str, outcome: KeptOutcome) -> object: ...
    def own_io(self, *parts: Any, is_idle: Callable[[], bool]) -> Any: ...


def caller_side() -> CallerSide:
    return cast(CallerSide, import_module("totora.classes.caller.plugin"))


def node_side() -> Any:
    """A module with `check`, `LocalObjects` and `ObjectsRuntime`."""
    return import_module("totora.classes.node.runtime")
