"""`totora etcd` runs a node with the configuration of etcd."""

import asyncio
import logging
import os
from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager, suppress
from functools import partial
from importlib.util import find_spec
from typing import Any, Final

import click

from ... import __version__
from ...errors import NodeStopped
from ...facade.node import Node
from ...raft.system.data_path import require_intended
from ...raft.system.descriptors import raise_limit
from ...raft.system.log_messages import log_event
from ...raft.system.real import node_ports
from ...raft.system.shared_directory import files_to_hide
from ...reasons import has_refused
from ..support.exits import Failed
from ..support.log_printer import LogPrinter
from ..support.node_running import exiting_on_signal, reporting, until_stopped
from ..support.running import run
from ..support.systemd import notify_ready
from .flags import Flags
from .listening import with_chosen_ports
from .members import InitialMembers, data_directory, find_members, has_state_new, listed_addresses
from .served_objects import served_objects
from .sources import collect, parse_words
from .table import SUPPORTED
lazy from ...etcd.api import Etcd
lazy from ...etcd.server.cluster import VERSION
lazy from ...etcd.server.listener import serve
lazy from .configuration import Configuration, translate

JOIN_S: Final = 10.0
"""After this time without a log entry, a member says how to correct its first start."""

_HELP: Final = """Run one node in place of etcd, until SIGTERM or Ctrl-C, and log its events on stderr.

It takes the flags of etcd 3.4 to 3.6, with one or two dashes. Each flag is also a variable: ETCD_DATA_DIR for --data-dir. Tuning
flags that are not listed here are ignored, and named in the log. Other unlisted flags are an error. URLs with http are not
encrypted.
"""


class _GoCommand(click.Command):
    """A command with the syntax of Go's flags. Its options are only used for the help."""

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        try:
            given = parse_words(args)
        except click.UsageError as error:
            error.ctx = ctx
            raise
        if "help" in given:
            click.echo(ctx.get_help())
            ctx.exit()
        ctx.params = {"given": given}
        return []


@click.command(
    cls=_GoCommand,
    help=_HELP,
    params=[
        click.Option([f"--{name}"], metavar=kind or None, is_flag=not kind, help=meaning)
        for name, (kind, meaning) in SUPPORTED.items()
    ],
)
def etcd(given: dict[str, str]) -> None:
    """Run a node that serves etcd's API, configured by etcd's flags, variables or configuration file."""
    if missing := [package for package in ("bcrypt", "h11", "hpack") if find_spec(package) is None]:
        raise Failed(f"the package {missing[0]} is missing: install totora with its extra `etcd`")
    if Flags(given).is_true("version"):
        print(f"etcd Version: {VERSION}\ntotora Version: {__version__}")
        return
    with with_chosen_ports(collect(given, os.environ)) as flags:
        _run(flags, translate(flags))


def _run(flags: Flags, configuration: Configuration) -> None:
    raise_limit()
    with exiting_on_signal():
        members = find_members(flags, None if configuration.tls is None else configuration.tls[1])

        async def serve() -> int:
            async with running_member(flags, configuration, members) as node:
                return await until_stopped(node)

        with reporting(LogPrinter(members.id, as_json=False), configuration.log_level):
            for why, names in flags.ignored.items():
                log_event(
                    logging.WARNING,
                    "flags_ignored",
                    {"node": members.id, "names": ", ".join(names), "why": why},
                )
            raise SystemExit(run(serve, "in order"))


@asynccontextmanager
async def running_member(
    flags: Flags, configuration: Configuration, members: InitialMembers
) -> AsyncGenerator[Node[Any]]:
    """Run the node and the server of etcd's API until the end of the block."""
    store, data = Etcd(quota_bytes=configuration.quota_bytes), data_directory(flags)
    require_intended(str(data))
    bind, *other_binds = configuration.binds
    node: Node[Any] = Node(
        members.id,
        members.nodes,
        objects=served_objects(store),
        join=members.join,
        bind=bind,
        tls=configuration.tls,
        settings=configuration.settings,
        # Passing `ports` also turns off the node's refusal of unencrypted traffic, which is intended here.
        # The default URLs are on loopback, so any other http URL is the operator's own choice.
        ports=partial(node_ports, data, configuration.tls, other_binds, files_to_hide(data)),
    )
    server = serve(
        store.machine,
        configuration.ports,
        advertise=configuration.advertise,
        name=configuration.name,
        quota_bytes=configuration.quota_bytes,
        token_ttl_s=configuration.token_ttl_s,
        extends_tokens=True,
        listed_peers=listed_addresses(flags),
        bcrypt_cost=configuration.bcrypt_cost,
        retention=configuration.retention,
        on_ready=notify_ready,
    )
    async with node, server:
        advising = asyncio.create_task(_advise_if_not_joined(node, flags))
        try:
            yield node
        finally:
            advising.cancel()


async def _advise_if_not_joined(node: Node[Any], flags: Flags) -> None:
    """Log advice if this member gets no log entries, because its first start has probably gone wrong.

    A first start with wrong flags, while the others did not answer, stores an ID that no flag can correct.
    """
    with suppress(NodeStopped):
        while True:
            await asyncio.sleep(JOIN_S)
            if (status := node.status()).last_index:
                return
            if not has_state_new(flags) or any(has_refused(status, peer) for peer in status.peers):
                log_event(
                    logging.WARNING, "not_joined", {"node": status.id, "path": str(data_directory(flags))}
                )
                return
