"""Takes backups during a history, and afterwards checks the values that an export or a restored node has."""

import sqlite3
from contextlib import closing
from functools import partial
from typing import NamedTuple

from tests.cli.in_process import invoke
from tests.versions.kinds import SELECT, InMemory
from tests.versions.site import RECOVERY_S, Broken, require_values
from totora import ConfigurationError, RaftError, check_upgrade
from totora.offline.backup import BackupWriter
from totora.offline.download import back_up
from totora.raft.storage.segment import opened
from totora.raft.wire.client import Agreement
from totora.sim.env.disk import MemoryDisk


class Backup(NamedTuple):
    """A backup, and what it must contain.

    index: its last entry.
    earlier_keys: the keys that callers knew when it began.
    acknowledged: the amounts that callers have got, also afterwards.
    """

    content: bytes
    index: int
    earlier_keys: set[int]
    acknowledged: dict[int, int]


async def take_backup(site):
    """Return what `totora backup` gets from the members, or None if they refuse."""
    world, folder, earlier_keys = site.world, MemoryDisk(), set(site.acknowledged)
    addresses = [site.hosts[id].address for id in site.members]
    ports, begin = world.client_ports(world.fork()), partial(BackupWriter, folder, "backup")
    try:
        contents = await back_up(addresses, ports, begin, RECOVERY_S, needs=Agreement.HALTED)
    except RaftError as error:
        site.tell(f"refused: {error}")
        return None
    with opened(folder, "backup") as file:
        return Backup(file.pread(file.size(), 0), contents.details.index, earlier_keys, site.acknowledged)


def check_backup(backup, kind, installed, mix, rng, folder):
    """Read a backup with the versions of `mix` in turn, until one is not refused. Then try an earlier entry too."""
    path = folder / "backup"
    path.write_bytes(backup.content)
    for versions in rng.sample(mix, len(mix)):
        installed.of_tools = versions
        rows = _restored(path) if kind.machine is InMemory else _exported(path, kind)
        if isinstance(rows, dict):
            require_values(backup.acknowledged, backup.earlier_keys, rows, f"a backup, read with {versions},")
            break
    else:
        raise Broken("remedy", f"no version can read a backup: {rows}")
    if kind.machine is not InMemory:
        installed.of_tools, index = rng.choice(mix), max(1, backup.index - rng.randrange(20))
        if isinstance(rows := _exported(path, kind, f"--at={index}"), dict):
            who = f"an export of entry {index} with {installed.of_tools}"
            require_values(backup.acknowledged, set(), rows, who)


def _restored(path):
    """Return the amounts of a node that starts from this backup, or the text of its refusal."""
    try:
        check_upgrade(path, machine=(machine := InMemory()), allow_unchecked=True)
    except ConfigurationError as error:
        return str(error)
    return machine.amounts


def _exported(path, kind, *options):
    """Return the amounts that `totora export` writes, or the text of its refusal."""
    (plain := path.with_name("plain.db")).unlink(missing_ok=True)
    service = f"--objects=tests.versions.kinds:{kind.name}"
    result = invoke("export", f"--data={path}", f"--sqlite={plain}", service, *options)
    if result.exit_code != 0:
        return result.stderr or repr(result.exception)
    with closing(sqlite3.connect(plain)) as db:
        has_table = db.execute("SELECT 1 FROM sqlite_schema WHERE name = 'amounts'").fetchone()
        return dict(db.execute(SELECT)) if has_table else {}
