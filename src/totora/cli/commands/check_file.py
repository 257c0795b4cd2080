"""`totora check-file`: has a running node check its SQLite file."""

import click

from ...facade.client import check_file_of
from ...types import NodeId
from ..support.cluster_options import ClusterOptions, cluster_options
from ..support.exits import Failed
from ..support.options import INDEX
from ..support.running import ask


@click.command("check-file")
@click.option("--id", "node_id", type=INDEX, metavar="N", required=True, help="The node that has the file.")
@cluster_options(3600.0, "How long to wait. The check continues after that.", has_json=False)
def check_file(options: ClusterOptions, node_id: NodeId) -> None:
    """Have a running node check all tables and indexes in its SQLite file, while commands and snapshots continue. This
    needs no other member, and repairs nothing. After a failure, the node answers no calls while another voter can, and
    `totora status --check` fails too, until a check passes or the file is replaced. A node without such a file passes.
    """
    options.require_listed(node_id)
    if (failure := ask(options, lambda client: check_file_of(client, node_id))) is not None:
        raise Failed(failure)
    print(f"node {node_id} has found no damage")
