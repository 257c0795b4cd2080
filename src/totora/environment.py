"""The environment variables that say how to reach a cluster, for `Service` and the command line."""

from collections.abc import Mapping
from typing import Final

import msgspec

from .config import checked_nodes
from .errors import ConfigurationError
from .types import Address, NodeId

DEV_CLOCK: Final = "TOTORA_DEV_CLOCK"
"""The variable that names the file through which the processes of `totora run --dev` pause their clocks while one of
them is at a breakpoint.
"""

DEV_NODES: Final = "TOTORA_DEV_NODES"
"""The variable with the address of the node of `totora run --dev` or of a test.

If it is set, a `Service` ignores all other configuration of its cluster.
"""

LOCAL_DATA: Final = "TOTORA_LOCAL_DATA"
"""The variable that names the data directory of this host's node, for SQL connections with `read="local"`. An empty
value says that the host has no node, so no warning is needed.

That node has a socket for local reads only if it gets the variable too. `totora run` sets it for both.
"""

PRINT_VALUES: Final = "TOTORA_PRINT_VALUES"
"""If this variable is 1, the lines of output that the scripts in deploy/ read end with values, such as `[reason=busy]`.

It is not an option, because a script may meet an earlier release, which would refuse an unknown option.
"""

REPLACED_ARGUMENTS: Final = "TOTORA_REPLACED_ARGUMENTS"
"""The variable through which the options of `totora run` override the arguments of a `Service` in child processes.

`totora run` merges those arguments with its options, and passes the result in the other variables. This one has the
`repr` of the original arguments. A `Service` whose arguments match it uses only the variables, while services of other
clusters keep their arguments.
"""

_TRUE: Final = ("1", "true", "t", "yes", "y", "on")
_FALSE: Final = ("0", "false", "f", "no", "n", "off", "")


def describe_no_cluster(service: str = "MODULE:service") -> str:
    """Return a message that tells the user how to configure a cluster for this service."""
    return (
        "no cluster is configured: set TOTORA_NODES (1=host:port,2=...) or pass nodes= to Service; "
        f"for development use `totora run {service} --dev -- COMMAND`, and in tests "
        "`with service.testing():`"
    )


def variable_of(option: str) -> str:
    """Return the environment variable for an option or argument: TOTORA_TLS_CA for `--tls-ca` and `tls_ca`."""
    return f"TOTORA_{option.removeprefix('--').replace('-', '_').upper()}"


class ClusterConfig(msgspec.Struct, frozen=True):
    """The addresses and TLS files with which a process reaches a cluster.

    The fields have the names of the command line's options, and are None if they are not set.
    """

    nodes: dict[NodeId, Address] | None = None
    tls_cert: str | None = None
    tls_key: str | None = None
    tls_ca: str | None = None
    insecure_plaintext: bool | None = None

    def completed(self, environ: Mapping[str, str]) -> ClusterConfig:
        """Return a copy in which unset fields come from environment variables.

        With `DEV_NODES` or a matching `REPLACED_ARGUMENTS`, only the variables count.
        Raises ConfigurationError if a variable is invalid.
        """
        if nodes := _nodes(environ, DEV_NODES):
            return ClusterConfig(nodes)
        given = ClusterConfig() if environ.get(REPLACED_ARGUMENTS) == repr(self) else self
        allowed = given.insecure_plaintext
        return ClusterConfig(
            given.nodes or _nodes(environ, variable_of("nodes")),
            given.tls_cert or environ.get(variable_of("tls_cert")) or None,
            given.tls_key or environ.get(variable_of("tls_key")) or None,
            given.tls_ca or environ.get(variable_of("tls_ca")) or None,
            _flag(environ, variable_of("insecure_plaintext")) if allowed is None else allowed,
        )

    def tls_files(self) -> tuple[str, str, str] | None:
        """Return the paths of the certificate, the key and the CA, or None if TLS is not configured.

        Raises ConfigurationError if only some of them are set.
        """
        if self.tls_cert and self.tls_key and self.tls_ca:
            return self.tls_cert, self.tls_key, self.tls_ca
        if self.tls_cert or self.tls_key or self.tls_ca:
            raise ConfigurationError(
                "TOTORA_TLS_CERT, TOTORA_TLS_KEY and TOTORA_TLS_CA (or tls_cert=, tls_key= and tls_ca=) "
                "belong together: set all three"
            )
        return None


def _nodes(environ: Mapping[str, str], name: str) -> dict[NodeId, Address] | None:
    try:
        return checked_nodes(text) if (text := environ.get(name)) else None
    except ConfigurationError as error:
        raise ConfigurationError(f"{name}: {error}") from None


def holds_upgrades(environ: Mapping[str, str]) -> bool:
    """Whether TOTORA_HOLD, the variable for the option `--hold`, is true. Raises ConfigurationError if it
    is invalid.
    """
    return _flag(environ, variable_of("--hold"))


def _flag(environ: Mapping[str, str], name: str) -> bool:
    text = environ.get(name, "").strip().lower()
    if text not in (*_TRUE, *_FALSE):
        raise ConfigurationError(f"{name} is 1 or 0, not {text!r}")
    return text in _TRUE
