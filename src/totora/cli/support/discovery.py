"""Checks the options of `totora node` that name the other nodes: a list of nodes, or names for discovery."""

import click

from ...errors import ConfigurationError
from ...types import Address, NodeId
lazy from ...raft.api.discovery_names import Discovery, id_of_host


def listed(
    id: NodeId | None, nodes: dict[NodeId, Address] | None, expect: int | None, advertise: Address | None
) -> tuple[NodeId, dict[NodeId, Address]]:
    """Return the ID of this node and the list of nodes. Raises UsageError for missing or conflicting options."""
    if expect is not None or advertise is not None:
        raise click.UsageError("--expect and --advertise belong to --discover")
    if id is None:
        raise click.MissingParameter(param_type="option", param_hint="'--id'")
    if nodes is None:
        raise click.MissingParameter(param_type="option", param_hint="'--nodes' (env var: 'TOTORA_NODES')")
    if id not in nodes:
        ids = ", ".join(map(str, nodes))
        raise click.BadParameter(f"{id} is not in --nodes, which lists {ids}.", param_hint="'--id'")
    return id, nodes


def discovered(
    id: NodeId | None,
    names: list[Address],
    expect: int | None,
    advertise: Address | None,
    *,
    has_list: bool,
    has_data: bool,
    udp: bool,
    join: bool,
) -> tuple[NodeId, Discovery]:
    """Return the ID of this node and the settings for discovery.

    Raises UsageError for missing or conflicting options.
    """
    if has_list:
        raise click.UsageError("use either --nodes or --discover, not both")
    if expect is None:
        raise click.UsageError("--discover needs --expect, the number of nodes that start the cluster")
    if not has_data:
        raise click.UsageError("--discover needs --data, to keep the agreement about the new cluster")
    if join:
        raise click.UsageError("--discover joins an existing cluster automatically: omit --join")
    if udp:
        raise click.UsageError("--discover needs tcp: omit --transport udp, or use --nodes")
    try:
        discovery = Discovery(names, expect, advertise)
        discovery.own_address()
    except ConfigurationError as error:
        raise click.BadParameter(str(error), param_hint="'--discover'") from error
    try:
        return id_of_host() if id is None else id, discovery
    except ConfigurationError as error:
        raise click.BadParameter(str(error), param_hint="'--id'") from error
