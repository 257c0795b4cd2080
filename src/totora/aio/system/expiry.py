"""`CertificateWatch`: a warning in the log before the certificates of connected peers expire.

Open connections continue with an expired certificate, but new ones fail. Without a warning, the first sign would be a cluster
that does not recover after a restart.
"""

from __future__ import annotations

import asyncio
import logging
import ssl
import time
from typing import Any, Final, TypeAlias

from .log_messages import log_event

WARN_AT: Final = 5 / 6
"""The part of its lifetime after which a certificate should have been renewed; usual tools do that after two thirds."""

WARN_EVERY_S: Final = 24 * 3600.0

Watched: TypeAlias = tuple[str, str]
"""Names of a certificate, and when it expires, as the `ssl` module formats both."""


class CertificateWatch:
    """The certificates of all open connections of one node or client."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self._loop = loop
        self._open: dict[Watched, int] = {}
        self._timers: dict[Watched, asyncio.TimerHandle] = {}

    def connected(self, certificate: dict[str, Any]) -> Watched:
        """A peer with this certificate is connected. Pass the result to `lost`."""
        names = ", ".join(value for kind, value in certificate.get("subjectAltName", ()) if kind == "DNS")
        watched = names or "a client", certificate["notAfter"]
        self._open[watched] = self._open.get(watched, 0) + 1
        if watched not in self._timers:
            begins, ends = (ssl.cert_time_to_seconds(certificate[name]) for name in ("notBefore", "notAfter"))
            delay_s = begins + (ends - begins) * WARN_AT - time.time()
            self._timers[watched] = self._loop.call_later(max(0.0, delay_s), self._warn, watched)
        return watched

    def lost(self, watched: Watched) -> None:
        """The connection is closed."""
        self._open[watched] -= 1
        if not self._open[watched]:
            del self._open[watched]
            self._timers.pop(watched).cancel()

    def _warn(self, watched: Watched) -> None:
        names, expires = watched
        log_event(logging.WARNING, "certificate_expires", {"names": names, "expires": expires})
        self._timers[watched] = self._loop.call_later(WARN_EVERY_S, self._warn, watched)
