"""`totora health`: checks a node that was started with --http, for systemd, containers and scripts."""

import http.client
import socket
import ssl
import time
from typing import Final

import click

from ...config import is_loopback
from ...reasons import REASON_HEADER, Explanation, Reason
from ...types import Address, format_address
from ..support.exits import Failed
from ..support.options import Seconds, Security, parse_address, security_options
from ..support.text import with_values

PAUSE_S: Final = 0.2

_OTHER: Final = "this is not the --http address of a node"
_NO_RESPONSE: Final = (
    "no HTTP response came: the node may have stopped, or this is not the --http address of a node"
)
_ENCRYPTED: Final = f"{_NO_RESPONSE}, or it needs --tls-cert, --tls-key and --tls-ca"


@click.command()
@click.argument(
    "address",
    metavar="[HOST:PORT]",
    default="127.0.0.1:8080",
    callback=lambda context, option, text: parse_address(text),
)
@click.option("--live", is_flag=True, help="Check only that the node runs, not that it has caught up.")
@click.option(
    "--wait",
    type=Seconds(),
    metavar="SECONDS",
    default=None,
    help="Wait until the check succeeds, at most this long.",
)
@security_options
def health(address: Address, live: bool, wait: float | None, security: Security) -> None:
    """Check a node that was started with --http HOST:PORT. Fails if it is not ready. Default: 127.0.0.1:8080.

    A node is ready when it has executed everything that the leader had committed when it last answered. It stays ready during an
    election, but not if it is cut off for long. Under totora run, its command must also have stayed up, and answer --probe.
    """
    deadline_s = time.monotonic() + (wait or 0)
    while True:
        problem = _problem(address, "/livez" if live else "/readyz", security)
        if problem is None:
            click.echo("ok")
            return
        if time.monotonic() >= deadline_s:
            reason = next(filter(problem.means, (Reason.BUSY, Reason.RESTARTING)), "other")
            raise Failed(with_values(f"{format_address(address)}: {problem.text}", reason=reason))
        time.sleep(PAUSE_S)


def _problem(address: Address, path: str, security: Security) -> Explanation | None:
    """Ask the node's HTTP port for this path. Return why the check fails, or None if it succeeds."""
    contexts = security.contexts()
    if contexts is not None and is_loopback(address[0]):
        # Try without TLS first, because a node that listens only on loopback does not encrypt this port by default.
        problem = _ask(address, path, None)
        if problem != Explanation(_ENCRYPTED):
            return problem
    return _ask(address, path, contexts)


def _ask(
    address: Address, path: str, contexts: tuple[ssl.SSLContext, ssl.SSLContext] | None
) -> Explanation | None:
    host, port = address
    if contexts is None:
        connection = http.client.HTTPConnection(host, port, timeout=5)
    else:
        connection = http.client.HTTPSConnection(host, port, timeout=5, context=contexts[1])
    try:
        connection.request("GET", path)
        response = connection.getresponse()
        text = response.read(1_000).decode(errors="replace").strip()
        if response.status not in (200, 503) or not response.headers["content-type"].startswith("text/plain"):
            return Explanation(_OTHER)
        return None if response.status == 200 else Explanation(text, response.headers[REASON_HEADER])
    except ConnectionRefusedError:
        return Explanation(
            f"connection refused: check that the node runs with --http {format_address(address)}"
        )
    except http.client.HTTPException, ConnectionResetError, UnicodeError:
        return Explanation(_NO_RESPONSE if contexts is not None else _ENCRYPTED)
    except socket.gaierror as error:
        return Explanation(f"cannot be found in DNS ({error.strerror})")
    except (OSError, ssl.SSLError) as error:
        return Explanation(error.strerror or str(error) or type(error).__name__)
    finally:
        connection.close()
