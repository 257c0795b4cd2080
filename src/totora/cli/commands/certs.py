"""`totora certs`: creates a CA, and creates and renews the certificates of nodes and clients."""

from collections.abc import Sequence
from datetime import datetime
from importlib.util import find_spec
from pathlib import Path
from typing import Final

import click

from ...types import Address, NodeId
from ..support.destinations import destination
from ..support.exits import Failed
from ..support.options import OutputPath, json_option, nodes_option
from ..support.text import escape, to_json
lazy from ..support.certificates import CA, Authority, alternative_names

_HELP: Final = """Create NAME.pem and NAME.key for each name, and a CA if the directory has none.

\b
totora certs                          for each of --nodes, and "client"
totora certs node-4 backups           add a node and a client
totora certs db=db.example,10.0.0.1   a server with these hosts
totora certs --renew                  renew all but the CA
totora certs --renew ca               renew the CA for ten years

The certificate of a node is named node-<id>. It is also valid for its host in --nodes, and for localhost.
Keys are never replaced. Keep ca.key away from the hosts: it gives full access to the cluster.

--json: for each certificate, an object with file and expires.
"""


@click.command(help=_HELP)
@click.argument("names", nargs=-1, metavar="[NAMES]")
@nodes_option(required=False)
@click.option(
    "--dir",
    "directory",
    type=OutputPath(path_type=Path, file_okay=False),
    default="certs",
    show_default=True,
    help="Directory of the CA and the certificates.",
)
@click.option(
    "--days",
    type=click.IntRange(1, 3_650),
    metavar="N",
    default=825,
    show_default=True,
    help="Lifetime of the certificates. They expire with the CA at the latest.",
)
@click.option("--renew", is_flag=True, help="Renew existing certificates. They keep their keys and hosts.")
@json_option
def certs(
    names: Sequence[str],
    nodes: dict[NodeId, Address] | None,
    directory: Path,
    days: int,
    renew: bool,
    as_json: bool,
) -> None:
    """Create or renew the named certificates, and create a CA if the directory has none."""
    if find_spec("cryptography") is None:
        raise Failed("this command needs the package cryptography: install totora with its extra `certs`")
    destination(directory, "directory")
    existing = {path.stem for path in directory.glob("*.pem")}
    if renew and not existing:
        raise Failed(f"{directory} has no certificates to renew")
    hosts = _hosts_by_name(names or (sorted(existing - {CA}) if renew else ()), nodes or {})
    wanted = {name: alternative_names(name, each, is_new=not renew) for name, each in hosts.items()}
    for name in wanted:
        if renew and name not in existing:
            raise Failed(f"{directory / name}.pem does not exist: omit --renew to create it")
        # Names are compared in lower case, because some file systems ignore case.
        if not renew and name.lower() == CA:
            raise click.UsageError(f"{name!r} is the name of the CA, which is created automatically")
        if not renew and name.lower() in map(str.lower, existing):
            raise Failed(f"{directory / name}.pem exists: give --renew, or only the names to add")
    for name in wanted if directory.exists() else ():
        destination(directory / f"{name}.pem", "replace")
    authority = Authority(directory)
    if authority.is_new:
        _print(authority.path(CA), authority.certificate.not_valid_after_utc, as_json)
    # All certificates are checked before the first is renewed, so that a refusal changes no file.
    for name in wanted if renew else ():
        authority.renewable(name, wanted[name])
    sign = authority.renew if renew else authority.issue
    # The CA is signed first, because no other certificate may expire later than it does.
    for name in sorted(wanted, key=lambda name: name != CA):
        _print(authority.path(name), sign(name, wanted[name], days).not_valid_after_utc, as_json)


def _hosts_by_name(arguments: Sequence[str], nodes: dict[NodeId, Address]) -> dict[str, list[str]]:
    """Return the hosts for each certificate, from arguments of the form `NAME[=HOST,...]` and from --nodes.

    Raises UsageError if neither is given.
    """
    if not arguments and not nodes:
        raise click.UsageError("give --nodes, or names such as: node-1 node-2 node-3 client")
    listed = {f"node-{id}": [host] for id, (host, _) in nodes.items()}
    found: dict[str, list[str]] = {}
    for argument in arguments or (*listed, "client"):
        name, has_hosts, hosts = argument.partition("=")
        found.setdefault(name, []).extend(hosts.split(",") if has_hosts else listed.get(name, ()))
    return found


def _print(file: Path, expiry: datetime, as_json: bool) -> None:
    if as_json:
        click.echo(to_json({"file": str(file), "expires": expiry.isoformat()}))
    else:
        click.echo(f"{escape(str(file))} is valid until {expiry:%Y-%m-%d}")
