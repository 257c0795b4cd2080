"""The options of every command that talks to a running cluster: which nodes, how to connect, how long to wait, how to print."""

import asyncio
import functools
from collections.abc import Callable
from typing import Any, Concatenate, Final

import click
import msgspec
from click.core import ParameterSource

from ...environment import variable_of
from ...raft.system.resolving import is_name, wait_for_names
from ...types import Address, NodeId
from .options import (
    Security,
    json_option,
    nodes_option,
    require_encryption,
    security_options,
    timeout_option,
)

SHORT_TIMEOUT_S: Final = 5.0
"""The longest timeout that ends before a lookup does while the first name server is down."""

_hosts_option = click.option(
    "--tls-hosts",
    is_flag=True,
    envvar=variable_of("--tls-hosts"),
    show_envvar=True,
    help="The certificates of the nodes are for their hosts, as with totora etcd.",
)


class ClusterOptions(msgspec.Struct, frozen=True):
    """The values of the options that every command for a running cluster has.

    nodes: empty if --nodes is optional for the command and was not given.
    """

    nodes: dict[NodeId, Address]
    security: Security
    timeout_s: float
    as_json: bool

    def require_nodes(self) -> None:
        """Raise MissingParameter without --nodes, and UsageError if unencrypted traffic would leave this host."""
        if not self.nodes:
            raise click.MissingParameter(
                param_type="option", param_hint="'--nodes' (env var: 'TOTORA_NODES')"
            )
        self.require_encryption(*self.nodes.values())

    def require_encryption(self, *addresses: Address) -> None:
        """Raise UsageError if unencrypted traffic to one of these addresses would leave this host."""
        require_encryption(addresses, self.security)

    def require_listed(self, node_id: NodeId | None) -> None:
        """Raise BadParameter if --id names a node that is not in --nodes."""
        if node_id is not None and node_id not in self.nodes:
            listed = ", ".join(map(str, self.nodes))
            raise click.BadParameter(
                f"{node_id} is not in --nodes, which lists {listed}.", param_hint="'--id'"
            )


def wait_for_dns(options: ClusterOptions) -> None:
    """Look up the names of the nodes before a short default timeout begins. A --timeout of the user includes the lookups."""
    is_given = click.get_current_context().get_parameter_source("timeout") == ParameterSource.COMMANDLINE
    has_names = any(is_name(host) for host, _ in options.nodes.values())
    if has_names and not is_given and options.timeout_s <= SHORT_TIMEOUT_S:
        asyncio.run(wait_for_names(options.nodes.values()))


def cluster_options[**P](
    timeout_s: float = 5.0,
    timeout_help: str | None = "Timeout for each response.",
    *,
    nodes_required: bool = True,
    has_json: bool = True,
) -> Callable[[Callable[Concatenate[ClusterOptions, P], None]], Callable[..., None]]:
    """Return a decorator that gives a command the options for a running cluster, such as --nodes and --tls-cert.

    The command gets their values as its first argument, a `ClusterOptions`.

    timeout_help: the help of --timeout. With None, there is no such option, and requests use `timeout_s`.
    nodes_required: whether --nodes must be given. Otherwise the command calls `require_nodes` when it needs them.
    """

    def decorate(command: Callable[Concatenate[ClusterOptions, P], None]) -> Callable[..., None]:
        @functools.wraps(command)
        def gathered(
            *args: Any,
            nodes: dict[NodeId, Address] | None,
            security: Security,
            tls_hosts: bool,
            timeout: float = timeout_s,
            as_json: bool = False,
            **kwargs: Any,
        ) -> None:
            security = msgspec.structs.replace(security, checks_hosts=tls_hosts)
            options = ClusterOptions(nodes or {}, security, timeout, as_json)
            if nodes_required:
                options.require_nodes()
                wait_for_dns(options)
            command(options, *args, **kwargs)

        decorated: Callable[..., None] = security_options(_hosts_option(gathered))
        if has_json:
            decorated = json_option(decorated)
        if timeout_help is not None:
            decorated = timeout_option(timeout_s, timeout_help)(decorated)
        return nodes_option(required=nodes_required)(decorated)

    return decorate
