"""Translates errors of totora into errors of etcd's API."""

import logging
from typing import Final

from ...errors import (
    EntryTooLarge,
    NodeStopped,
    NotAppended,
    OutcomeUnknown,
    Overloaded,
    RaftError,
    VersionTooNew,
)
from ...raft.system.log_messages import log_event
from ..store import Answer
from ..store.answers import requests_too_many
from ..store.limits import space_exceeded
from ..wire.message import InvalidMessage
from ..wire.status import Code, EtcdError

_NO_ROOM: Final = requests_too_many().text, space_exceeded().text


def is_for_lack_of_room(error: EtcdError) -> bool:
    """Whether a request was refused because of the load or the quota.

    The status code alone would also match requests that are too large.
    """
    return error.text in _NO_ROOM


def refusal_of(error: BaseException | Answer) -> EtcdError:
    """Translate an exception, or a refusal of the store, into the error that a client of etcd's API gets.

    Clients try again after UNAVAILABLE. After 'request timed out' they do not repeat a write, because it may take
    effect.
    """
    match error:
        case EtcdError():
            return error
        case Answer():
            return EtcdError(error.code, error.body.decode())
        case InvalidMessage():
            return EtcdError(Code.INTERNAL, f"grpc: error unmarshalling request: {error}")
        case EntryTooLarge():
            return EtcdError(Code.INVALID_ARGUMENT, "etcdserver: request is too large")
        case Overloaded():
            return EtcdError(Code.RESOURCE_EXHAUSTED, "etcdserver: too many requests")
        case VersionTooNew():
            return EtcdError(Code.UNAVAILABLE, f"etcdserver: {error}")
        case NodeStopped():
            return EtcdError(Code.UNAVAILABLE, "etcdserver: server stopped")
        case NotAppended():
            return EtcdError(Code.UNAVAILABLE, "etcdserver: no leader")
        case OutcomeUnknown():
            return EtcdError(Code.UNAVAILABLE, "etcdserver: request timed out")
        case RaftError():
            return EtcdError(Code.UNKNOWN, f"etcdserver: {error}")
        case _:
            log_event(logging.ERROR, "etcd_failed", {}, error=error)
            return EtcdError(Code.INTERNAL, "etcdserver: internal error")
