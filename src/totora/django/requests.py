"""The request that each thread serves, for local reads. With ASGI too, its signals and its queries share a thread."""

# pyright: basic

from __future__ import annotations

import threading
from typing import Any, Final

from django.core.signals import request_finished, request_started

from ..sqlite.connections.local.freshness import Request


class _Current(threading.local):
    request: Request | None = None


_current: Final = _Current()


def current_request() -> Request | None:
    return _current.request


def _begin(environ: Any = None, scope: Any = None, **_: object) -> None:
    method = (environ or {}).get("REQUEST_METHOD") or (scope or {}).get("method")
    _current.request = Request(uses_snapshots=method in ("GET", "HEAD"))


def _end(**_: object) -> None:
    _current.request = None


request_started.connect(_begin)
request_finished.connect(_end)
