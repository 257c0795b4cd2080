"""Tracks the request that each thread serves, for local reads.

With ASGI too, Django signals the start and the end of a request in the thread that runs its queries.
"""

# pyright: basic

import sys
import threading
from collections.abc import Callable
from functools import cache
from traceback import walk_stack
from types import FrameType
from typing import Any, Final

from django.core.signals import got_request_exception, request_finished, request_started
from django.http import HttpRequest

from ..sqlite.connections.local.blocks import Block, block_at
from ..sqlite.connections.local.freshness import Request

_HANDLERS: Final = ("django.core.handlers.", "asgiref.")
"""The modules that call middleware and views. With ASGI, the stack of a view's thread may have only the second."""


class _Current(threading.local):
    request: Request | None = None


_current: Final = _Current()


def current_request() -> Request | None:
    return _current.request


def identify_block() -> Callable[[], Block]:
    """Identify a new `atomic` block by a hash of its route and of the calls that lead to it from Django's handler.

    One line would not be enough, because decorators and helpers such as `update_or_create` begin many different blocks.
    The result looks up the route at its first call, because middleware may begin a block before the path is resolved.
    """
    stack = list(walk_stack(sys._getframe(1)))[::-1]
    # The stack frames of the web server are left out, because they may differ between requests.
    modules = (frame.f_globals.get("__name__", "") for frame, _ in stack)
    del stack[: next((at for at, name in enumerate(modules) if name.startswith(_HANDLERS)), 0)]
    request = next(filter(None, (_request_in(frame) for frame, _ in stack)), None)
    calls = [(frame.f_code.co_filename, line) for frame, line in stack]
    return cache(lambda: block_at(hash((request and getattr(request.resolver_match, "route", None), *calls))))


def _request_in(frame: FrameType) -> Any:
    """Find Django's request among the variables of a call, because no signal passes it. A decorator has it in `args`."""
    arguments = frame.f_locals.get("args")
    candidates = (frame.f_locals.get("request"), *(arguments if type(arguments) is tuple else ()))
    # Test the type directly, because `isinstance` would evaluate one of Django's lazy objects, such as a user.
    return next((each for each in candidates if issubclass(type(each), HttpRequest)), None)


def _begin(environ: Any = None, scope: Any = None, **_: object) -> None:
    method = (environ or {}).get("REQUEST_METHOD") or (scope or {}).get("method")
    _current.request = Request(uses_snapshots=method in ("GET", "HEAD"))
    if scope:
        scope[__name__] = _current.request


def _note_failure(request: object = None, **_: object) -> None:
    """Mark a request as failed. With ASGI, Django may call this in another thread, so the scope has the request too."""
    scope = getattr(request, "scope", None)  # Middleware may use that name for something else.
    if failed := _current.request or (isinstance(scope, dict) and scope.get(__name__)):
        failed.has_failed = True


def _end(**_: object) -> None:
    _current.request = None


request_started.connect(_begin)
got_request_exception.connect(_note_failure)
request_finished.connect(_end)
