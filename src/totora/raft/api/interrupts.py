"""Tells the exception of a signal handler from a fault of the data.

Encoders and decoders run code of the user, so they report every exception as a fault of the data. In the main thread, that would
hide an alarm or a time limit from the caller.
"""

from __future__ import annotations

import threading
from collections.abc import Callable


def raise_interrupt(error: Exception, step: Callable[..., object], *arguments: object) -> None:
    """Repeat a step without effects that has failed with this error. If it succeeds now, raise the cause of the error."""
    if threading.current_thread() is not threading.main_thread():
        return
    try:
        if isinstance(step(*arguments), Exception):
            return
    except type(error):
        return
    cause: BaseException = error
    while cause.__cause__ is not None:
        cause = cause.__cause__
    raise cause from None
