"""Tells the exception of a signal handler from a fault of the data.

Encoders and decoders run code of the user, so they report every exception as a fault of the data. In the main thread, that would
hide an alarm or a time limit from the caller.
"""

import threading
from collections.abc import Callable


def raise_interrupt(error: Exception, step: Callable[..., object], *arguments: object) -> None:
    """Raise the original cause of `error` if it came from a signal handler and not from the data.

    To find that out, the failed `step` is repeated, so it must have no side effects. If it succeeds now, the data was
    not at fault.
    """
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
