"""Waits for the error of a request that times out."""

from support.waiting import HANG_S
from totora import RaftError, Unavailable


async def times_out(call, kind, reason=""):
    """Check that `call(timeout_s)` raises `kind` with this reason.

    A short timeout can end before the reason is known. Then the request had no effect, and gets more time.
    """
    timeout_s = 0.1
    while True:
        try:
            await call(timeout_s)
        except RaftError as error:
            if isinstance(error, kind) and reason in str(error):
                return
            if not isinstance(error, Unavailable) or timeout_s > HANG_S / 4:
                raise
        else:
            raise AssertionError("the request succeeded")
        timeout_s *= 2
