"""Connects replicated objects to a `Service`. `facade.service.plugin` describes the methods."""

import logging
from collections.abc import Callable, Iterable
from typing import Final

from ...errors import ConfigurationError
from ...facade.service.plugin import ServiceObjects, ServiceSide
from ...raft.system.log_messages import log_event
from ...raft.system.native_threads import is_own_thread
from ...state.machine.listing import Listed
from ...state.methods.binding import Relay
from ..declaring.listing import replicas_of
from ..declaring.metadata import as_owner, binding_of, object_name
from ..declaring.state_guard import guard
from ..transactions.lost_changes import LostChange, LostChanges
from ..transactions.sent_records import WATCHERS
from .execution import HelperThreads


class _ServiceObjects:
    def __init__(self, objects: Iterable[Listed]) -> None:
        self._replicas: Final = replicas_of(objects)

    @property
    def names(self) -> Iterable[str]:
        return map(object_name, self._replicas)

    def attach(self, portal: Callable[[], Relay], timeout_s: float, now_ns: Callable[[], int]) -> None:
        for replica in self._replicas:
            binding_of(replica).portal = portal
            guard(replica, _refuse_access)
            if replica.__totora_transactional__:
                as_owner(replica).helpers = HelperThreads(replica, timeout_s, now_ns)


class _ServiceSide:
    def for_service(self, objects: Iterable[Listed]) -> ServiceObjects:
        return _ServiceObjects(objects)

    def log_mistakes(self) -> None:
        if not WATCHERS:
            reports = LostChanges()
            reports.log = _log_lost_change
            WATCHERS.append(reports)


SIDE: Final[ServiceSide] = _ServiceSide()


def _refuse_access(message: str) -> None:
    # The threads of a test's node read the state for snapshots and deadlines.
    if not is_own_thread():
        raise ConfigurationError(message)


def _log_lost_change(change: LostChange) -> None:
    fields = {"file": change.line.file, "line": change.line.number, "cause": change.cause}
    log_event(logging.WARNING, "change_lost", fields)
