"""The files that the guide shows for PostgreSQL on three hosts, with addresses of this host instead."""

import re
from collections.abc import Mapping
from pathlib import Path
from typing import Final

__all__ = ["find_command", "find_configuration", "find_user_commands", "replace_addresses"]

PAGE: Final = (Path(__file__).parents[3] / "docs/appendix/guide/postgresql.md").read_text()
ADDRESS: Final = re.compile(r"\b10\.0\.0\.(\d):(\d+)")


def find_configuration() -> str:
    """Return the configuration of Patroni."""
    (found,) = re.findall(r"^```yaml\n(.*?)^```$", PAGE, re.MULTILINE | re.DOTALL)
    return str(found)


def find_command() -> str:
    """Return the command that starts a node, without its program."""
    (found,) = re.findall(r"^ExecStart=/opt/totora/bin/totora (.*)$", PAGE.replace("\\\n", ""), re.MULTILINE)
    return str(found)


def find_user_commands() -> list[list[str]]:
    """Return the arguments of the commands of etcdctl that create Patroni's user."""
    return [line.split() for line in re.findall(r"^    etcdctl (.*)$", PAGE, re.MULTILINE)]


def replace_addresses(text: str, addresses: Mapping[tuple[int, int], str]) -> str:
    """Replace each address of the page.

    addresses: the new address by the number of the host and the port, for example (1, 2379).
    """
    replaced = ADDRESS.sub(lambda found: addresses[int(found[1]), int(found[2])], text)
    return replaced.replace("10.0.0.0/24", "127.0.0.0/8")
