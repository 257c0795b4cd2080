"""`totora node` runs a node with a log of text; `totora serve` runs one with keys, locks and jobs."""

from __future__ import annotations

import logging
import signal
from collections.abc import Callable, Generator
from contextlib import AbstractAsyncContextManager, contextmanager, nullcontext
from pathlib import Path
from typing import Any, Final, Literal, TypeAlias

import click

from ...aio.api.discovery_names import Discovery
from ...aio.node import Node
from ...aio.system.descriptors import raise_limit
from ...config import Settings
from ...core.version_numbers import library_version
from ...errors import ConfigurationError, RaftError
from ...machines.objects import Handle, Since
from ...objects import Batteries
from ...types import Address, NodeId
from ..support.discovery import discovered, listed
from ..support.exits import Failed, Interrupted
from ..support.listeners import ListenerOptions, listener_options
from ..support.log_printer import LogPrinter
from ..support.options import (
    INDEX,
    Seconds,
    Security,
    bind_option,
    discovery_options,
    json_option,
    nodes_option,
    require_encryption,
    security_options,
)
from ..support.running import run

__all__ = ["node", "serve"]


STORE_RULES: Final = 3
"""The first rules of `core.versions.RULES` that include the store for etcd's API."""

_Server: TypeAlias = AbstractAsyncContextManager[object]
"""Opens an additional port of a node."""


def _node_options(command: Callable[..., None]) -> Callable[..., None]:
    """The options of both commands."""
    for option in reversed(
        (
            click.option("--id", "node_id", type=INDEX, metavar="N", help="ID of this node."),
            nodes_option(required=False),
            discovery_options,
            click.option(
                "--data",
                type=click.Path(path_type=Path),
                metavar="DIRECTORY",
                help="Data directory, created if necessary. Without it, the log is only in memory.",
            ),
            bind_option,
            click.option(
                "--transport",
                type=click.Choice(["tcp", "udp"]),
                default="tcp",
                show_default=True,
                help="Transport between nodes. All nodes need the same one.",
            ),
            click.option(
                "--priority",
                type=click.IntRange(0, 100),
                metavar="P",
                default=0,
                show_default=True,
                help="Leader priority. The up-to-date member with the highest one becomes the leader.",
            ),
            click.option(
                "--snapshot-bytes",
                type=click.IntRange(min=1),
                metavar="N",
                help="Remove old entries, but keep at least the last N bytes of the log. Default: totora node removes none.",
            ),
            click.option(
                "--join",
                is_flag=True,
                help="Wait to be added to an existing cluster with totora members add. Ignored once it is a member.",
            ),
            listener_options(
                "http",
                "Serve metrics, health checks and a page with the state of the cluster on this address. "
                "A loopback address is only encrypted with --http-cert.",
                # Browsers and Prometheus would need certificates.
                encrypts_loopback=False,
            ),
            security_options,
            json_option,
            click.pass_context,
        )
    ):
        command = option(command)
    return command


def _etcd_options(command: Callable[..., None]) -> Callable[..., None]:
    """The options of `totora serve` for etcd's API."""
    for option in reversed(
        (
            listener_options(
                "etcd",
                "Also serve etcd's API (version 3) on this address. Without --etcd-cert, it uses the certificates of the node.",
                encrypts_loopback=True,
            ),
            click.option(
                "--etcd-advertise",
                metavar="URLS",
                help="Where clients reach this member, for etcd's list of members, separated by commas. "
                "Default: the address of --etcd.",
            ),
            click.option(
                "--etcd-name", metavar="NAME", help="Name in etcd's list of members. Default: node-<id>."
            ),
            click.option(
                "--etcd-token-ttl",
                type=Seconds(),
                metavar="SECONDS",
                help="Lifetime of the token of a login. Default: until the password changes.",
            ),
            click.option(
                "--etcd-quota-bytes",
                type=click.IntRange(1, 1 << 62),
                metavar="N",
                help="Maximum size of etcd's keys and values, with their history. Default: 2 GiB.",
            ),
        )
    ):
        command = option(command)
    return command


def _served_objects(
    security: Security,
    etcd: ListenerOptions | None,
    etcd_advertise: str | None,
    etcd_name: str | None,
    etcd_quota_bytes: int | None,
    etcd_token_ttl: float | None,
) -> tuple[list[Handle], _Server]:
    """The objects of `totora serve`, and the server for etcd's API if there is one."""
    from ...etcd.api import QUOTA_BYTES, Etcd  # Only this command needs it.

    store = Etcd(quota_bytes=etcd_quota_bytes or QUOTA_BYTES)
    # Members with an earlier release do not know the store. Its requests fail until all members are upgraded.
    objects: list[Handle] = [Batteries(), Since(library_version(STORE_RULES), store)]
    if etcd is None:
        if etcd_advertise or etcd_name or etcd_token_ttl:
            raise click.UsageError("--etcd-advertise, --etcd-name and --etcd-token-ttl need --etcd HOST:PORT")
        return objects, nullcontext()
    server = store.listen(
        etcd.address,
        tls=etcd.context(security),
        insecure_plaintext=security.insecure_plaintext,
        advertise=etcd_advertise,
        name=etcd_name,
        token_ttl_s=etcd_token_ttl,
    )
    return objects, server


def _monitor(security: Security, http: ListenerOptions | None) -> Callable[[Node[Any]], _Server]:
    """The server for metrics, health checks and the live page."""
    if http is None:
        return nullcontext
    from ...monitoring import Monitor

    tls, allowed = http.context(security), security.insecure_plaintext
    return lambda node: Monitor(node).listen(http.address, tls=tls, insecure_plaintext=allowed)


def _run_node(
    context: click.Context,
    node_id: NodeId | None,
    nodes: dict[NodeId, Address] | None,
    discover: list[Address] | None,
    expect: int | None,
    advertise: Address | None,
    data: Path | None,
    bind: Address | None,
    transport: Literal["tcp", "udp"],
    priority: int,
    snapshot_bytes: int | None,
    join: bool,
    security: Security,
    as_json: bool,
    http: ListenerOptions | None,
    **etcd_options: Any,
) -> None:
    """Run `totora node` or `totora serve` until SIGTERM or Ctrl-C; raises SystemExit then.

    Otherwise raises the error that stopped the node.
    """
    members: dict[NodeId, Address] | Discovery
    if discover is None:
        id, members = listed(node_id, nodes, expect, advertise)
        addresses = list(members.values())
    else:
        # --nodes in the environment is meant for other commands.
        source = context.get_parameter_source("nodes")
        id, members = discovered(
            node_id,
            discover,
            expect,
            advertise,
            has_list=source == click.core.ParameterSource.COMMANDLINE,
            has_data=data is not None,
            udp=transport == "udp",
            join=join,
        )
        addresses = [*members.names, members.own_address()]
        bind = bind or members.listens_at()
    require_encryption(addresses if bind is None else [*addresses, bind], security, udp=transport == "udp")
    raise_limit()
    monitor = _monitor(security, http)
    etcd_server: _Server = nullcontext()
    contents: dict[str, Any] = {"entry_type": str}
    if context.command.name == "serve":
        objects, etcd_server = _served_objects(security, **etcd_options)
        contents = {"objects": objects}

    async def running() -> None:
        node: Node[Any] = Node(
            id,
            members,
            **contents,
            data_dir=data,
            join=join,
            bind=bind,
            tls=security.contexts(),
            insecure_plaintext=security.insecure_plaintext,
            settings=Settings(transport=transport, priority=priority, snapshot_bytes=snapshot_bytes),
        )
        # Liveness probes need an answer while the node looks for the others or opens its log.
        async with monitor(node), node, etcd_server:
            cause = await node.stopped()
            if isinstance(cause, RaftError | OSError):
                raise cause
            if cause is not None:
                raise RuntimeError("a node stops for no other reason") from cause

    with _reporting(LogPrinter(id, as_json), f"{data} was not written by totora {context.command.name}"):
        run(running, "in order")


@contextmanager
def _reporting(printer: LogPrinter, foreign: str) -> Generator[None]:
    """Print the events of the node that runs in this block, and turn its end into that of the process.

    foreign: says that the data directory belongs to another program.
    """
    logging.root.addHandler(printer)
    logging.getLogger("totora").setLevel(logging.INFO)
    try:
        yield
    except Interrupted as interrupted:
        # SIGTERM is how service managers stop a node, so it is a success.
        raise SystemExit(0 if interrupted.number == signal.SIGTERM else 128 + interrupted.number) from None
    except ConfigurationError as error:
        if "entries of another type" not in str(error):
            raise
        # The error describes how to change the types of a program.
        raise Failed(f"{foreign}: start the program that wrote it, or use another directory") from error
    finally:
        logging.root.removeHandler(printer)
        printer.finish()


_RUNS: Final = """Run one node until SIGTERM or Ctrl-C, and log its events on stderr.
"""

_SERVES: Final = """
The node has a dictionary (totora kv), locks and elections (totora lock, totora elect), a job queue and barriers. Python
services use them with totora.objects.Batteries. With --etcd, the node also serves clients of etcd, such as etcdctl and Patroni.
"""

_MORE: Final = """
With --discover and --expect, the command is the same on all hosts. The ID is taken from the hostname (1 for web-0), unless --id
is given. N nodes that find each other form a cluster. A node that finds an existing cluster waits to be added to it (totora
members add). A node that has a cluster in its --data connects to that.

--json: events on stdout, as objects with at (seconds since 1970), level, event and node, and the fields of the event, for example
peer, term, leader, address and cause.
"""

node: Final = click.command("node", help=_RUNS + _MORE)(_node_options(_run_node))
serve: Final = click.command("serve", help=_RUNS + _SERVES + _MORE)(_etcd_options(_node_options(_run_node)))
