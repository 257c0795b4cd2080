"""Patches that only save processor time.

They are not in `tests.machinery.probe`, because this package also runs with earlier releases of totora on `PYTHONPATH`. For the
same reason, a name that does not exist is skipped.
"""

from __future__ import annotations

from contextlib import ExitStack, contextmanager, suppress
from unittest.mock import patch

SHORTCUTS = {
    # Measuring the delay of the event loop ten times a second is most of the work of an idle node.
    "totora.raft.node.health.delays.PROBE_NS": 10**9,
    "totora.aio.server.health.delays.PROBE_NS": 10**9,  # The same in release 0.7.0.
}


@contextmanager
def shortcuts():
    with ExitStack() as patches:
        for name, value in SHORTCUTS.items():
            with suppress(AttributeError, ImportError):
                patches.enter_context(patch(name, value))
        yield
