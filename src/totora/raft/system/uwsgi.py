"""Refuses a master process of uWSGI whose workers would hang.

Before 2.0.27, uWSGI supports threads only on request. Without that, its master never releases the GIL once it has loaded
the application. A thread that wakes up then asks for the GIL forever. Each later worker inherits that request without the
thread, and hangs when it tries to hand over the GIL.

A thread that ends while the application loads does no harm, as after `with Client(...)` or `service.close()`. So the
decision is made at the end of the loading. uWSGI has no hook for that moment, but a profile function sees it.
"""

import os
import sys
import threading
import warnings
from types import FrameType
from typing import Any, Final

ENDING_S: Final = 5.0
"""How long the master waits for a thread, which may be about to end."""

_REMEDY: Final = (
    "totora has a thread in uWSGI's master process, so the workers would hang: "
    "start uWSGI with --enable-threads --lazy-apps"
)


def guard_uwsgi_master() -> None:
    """Call this before a thread starts. Such a master then exits, unless totora's threads end in time."""
    uwsgi: Any = sys.modules.get("uwsgi")
    # `masterpid` is 0 without a master. Then all workers are forked at once, and none is ever replaced.
    if getattr(uwsgi, "has_threads", True) or uwsgi.masterpid() != os.getpid():
        return
    thread = threading.current_thread()
    # The first option gives each worker a new GIL, unless the second one overrides it.
    renews_gil = "py-call-osafterfork" in uwsgi.opt and "py-call-uwsgi-fork-hooks" not in uwsgi.opt
    if renews_gil or _is_ours(thread):
        return
    if thread is threading.main_thread() and sys.getprofile() in (None, _check_when_loaded):
        sys.setprofile(_check_when_loaded)
    else:
        # The end of the loading cannot be seen from another thread, or beside a profiler.
        warnings.warn(_REMEDY, RuntimeWarning, stacklevel=1)


def _check_when_loaded(frame: FrameType, event: str, _: object) -> None:
    if event == "return" and frame.f_back is None:
        sys.setprofile(None)
        # The threads are listed anew each time, because a node that is stopping may start another.
        while thread := next(filter(_is_ours, threading.enumerate()), None):
            thread.join(ENDING_S)
            if thread.is_alive():
                # After any other exception, uWSGI would still fork its workers, unless it has --need-app.
                raise SystemExit(_REMEDY)


def _is_ours(thread: threading.Thread) -> bool:
    """The threads of executors do not count, because they never wake up by themselves. They are no daemons."""
    return thread.daemon and thread.name.startswith("totora")
