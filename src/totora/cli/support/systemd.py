"""Tells systemd that a service of `Type=notify` is ready, see sd_notify(3)."""

import logging
import os
import socket

from ...raft.system.log_messages import log_event


def notify_ready() -> None:
    """Tell systemd that the service is ready. This does nothing unless systemd waits for it. A failure is logged."""
    if not (path := os.environ.get("NOTIFY_SOCKET")):
        return
    try:
        with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as sock:
            sock.setblocking(False)
            sock.sendto(b"READY=1", f"\0{path[1:]}" if path.startswith("@") else path)
    except OSError as error:
        log_event(logging.WARNING, "not_notified", {"cause": str(error)})
