"""`totora serve` runs a node with keys, locks and jobs."""

from typing import Any, Final

import click

from ...config import Settings
from ...etcd.api import Etcd
from ...etcd.store.store import QUOTA_BYTES
from ..commands.node import DISCOVERY_AND_JSON_HELP, RUNS_HELP, own_directory, run_node
from ..etcd.served_objects import served_objects
from ..support.node_options import NodeOptions, etcd_options, node_options
from ..support.supervised import NodeCommand

_SERVES: Final = """
The node has a dictionary (totora kv), locks and elections (totora lock, totora elect), a job queue and barriers. Python
services use them with totora.objects.Batteries. With --etcd, the node also serves clients of etcd, such as etcdctl and Patroni.
"""


@click.command(cls=NodeCommand, help=RUNS_HELP + _SERVES + DISCOVERY_AND_JSON_HELP)
@node_options
@etcd_options
@click.option(
    "--etcd-quota-bytes",
    type=click.IntRange(1, 1 << 62),
    metavar="N",
    help="Maximum size of etcd's keys and values, with their history. Default: 2 GiB.",
)
def serve(etcd_quota_bytes: int | None, **values: Any) -> None:
    """Run a node with keys, locks and a job queue, until SIGTERM or Ctrl-C."""
    options = NodeOptions(**values)
    store = Etcd(quota_bytes=etcd_quota_bytes or QUOTA_BYTES)
    with own_directory(options):
        run_node(options, served_objects(store), Settings())
