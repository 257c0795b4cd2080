"""`totora etcd` runs a node with the configuration of etcd."""

from __future__ import annotations

import logging
import os
from functools import partial
from importlib.util import find_spec
from typing import TYPE_CHECKING, Any, Final

import click

from ... import __version__
from ...aio.node import Node
from ...aio.system.descriptors import raise_limit
from ...aio.system.log_messages import log_event
from ...aio.system.real import node_ports
from ..support.exits import Failed
from ..support.log_printer import LogPrinter
from ..support.node_running import exiting_on_signal, reporting, until_stopped
from ..support.running import run
from ..support.served_objects import served_objects
from ..support.systemd import notify_ready
from .flags import Flags
from .members import InitialMembers, data_directory, find_members
from .sources import collect, parse_words
from .table import SUPPORTED

if TYPE_CHECKING:
    from .configuration import Configuration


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
    """See `_HELP`."""
    if missing := [package for package in ("bcrypt", "h11", "hpack") if find_spec(package) is None]:
        raise Failed(f"the package {missing[0]} is missing: pip install 'totora[etcd]'")
    from ...etcd.server.cluster import VERSION
    from .configuration import translate

    if Flags(given).is_true("version"):
        print(f"etcd Version: {VERSION}\ntotora Version: {__version__}")
        return
    flags = collect(given, os.environ)
    configuration = translate(flags)
    raise_limit()
    with exiting_on_signal():
        members = find_members(flags, None if configuration.tls is None else configuration.tls[1])
        with reporting(LogPrinter(members.id, as_json=False), configuration.log_level):
            for why, names in flags.ignored.items():
                log_event(
                    logging.WARNING,
                    "flags_ignored",
                    {"node": members.id, "names": ", ".join(names), "why": why},
                )
            raise SystemExit(
                run(partial(_serve, configuration, members, str(data_directory(flags))), "in order")
            )


async def _serve(configuration: Configuration, members: InitialMembers, data: str) -> int:
    from ...etcd.api import Etcd
    from ...etcd.server.listener import serve

    store = Etcd(quota_bytes=configuration.quota_bytes)
    bind, *other_binds = configuration.binds
    node: Node[Any] = Node(
        members.id,
        members.nodes,
        objects=served_objects(store),
        join=members.join,
        bind=bind,
        tls=configuration.tls,
        settings=configuration.settings,
        # With these ports the node permits plain text. The default URLs are on loopback, so the operator has written http.
        ports=partial(node_ports, data, configuration.tls, other_binds),
    )
    server = serve(
        store.machine,
        configuration.ports,
        advertise=configuration.advertise,
        name=configuration.name,
        quota_bytes=configuration.quota_bytes,
        token_ttl_s=configuration.token_ttl_s,
        extends_tokens=True,
        bcrypt_cost=configuration.bcrypt_cost,
        retention=configuration.retention,
        on_ready=notify_ready,
    )
    async with node, server:
        return await until_stopped(node)
