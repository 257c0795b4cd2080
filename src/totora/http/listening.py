"""Checks before a port is opened for HTTP. This module needs no other package."""

import ssl
from importlib.util import find_spec

from ..config import Settings, checked_host_port, require_safety
from ..errors import ConfigurationError
from ..types import Address


def checked_listener(
    address: str | Address, tls: ssl.SSLContext | None, extra: str, *, insecure_plaintext: bool
) -> Address:
    """Check that HTTP can be served at this address, and return its host and port.

    extra: the extra that installs the packages for HTTP.

    Raises ConfigurationError if a package is missing, or if unencrypted traffic would leave this machine without
    permission.
    """
    checked = checked_host_port(address)
    require_safety([checked], Settings(), encrypted=tls is not None, allowed=insecure_plaintext)
    for package in ("h11", "hpack"):
        if find_spec(package) is None:
            raise ConfigurationError(
                f"serving HTTP needs the package {package}: install totora with its extra `{extra}`"
            )
    return checked
