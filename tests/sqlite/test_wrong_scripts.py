"""A node refuses edited scripts, and a refused start does not lock out the right release."""

import asyncio
import shutil
from dataclasses import replace

import pytest

from support.ports import free_addresses
from support.waiting import eventually, run
from tests.cli.shell import totora
from tests.machinery.nodes import QUICK
from tests.sqlite.files import rows_in
from tests.sqlite.shop import Ledger, PricedLedger
from totora import ConfigurationError, Node

pytestmark = pytest.mark.slow

NAMES = "SELECT name FROM rows"
REFUSAL = "built by other `tables` or `migrations`"


def edited(kind, **scripts):
    """Return a class with the same name and methods, and other scripts. A subclass may not hide those of its base."""
    empty = type(kind.__name__, (kind,), {"tables": "", "migrations": {}})
    return type(kind.__name__, (empty,), {"tables": kind.tables, "migrations": kind.migrations} | scripts)


UniqueLedger = edited(Ledger, tables=Ledger.tables.replace("TEXT", "TEXT UNIQUE"))


def node_of(kind, addresses, directory, id=1, **options):
    return Node(id, addresses, machine=kind(), data_dir=directory, settings=QUICK, **options)


async def run_until_it_stops(node):
    async with node:
        raise await node.stopped()


@pytest.mark.parametrize(
    ("right", "wrong"),
    [(Ledger, UniqueLedger), (PricedLedger, edited(PricedLedger, migrations={2: "DELETE FROM rows"}))],
    ids=["tables", "migration after the last command"],
)
def test_edited_script_is_refused_without_the_database_and_a_snapshot(tmp_path, right, wrong):
    columns = 2 + len(right.migrations)
    addresses = free_addresses(1)

    async def scenario():
        async with node_of(Ledger, addresses, tmp_path) as node:
            await node.apply("a")
            await node.apply("a")
        async with node_of(right, addresses, tmp_path) as node:
            await eventually("it has migrated", lambda: len(rows_in(tmp_path)[0]) == columns)
        shutil.rmtree(tmp_path / "machine")
        with pytest.raises(ConfigurationError, match=REFUSAL):
            async with node_of(wrong, addresses, tmp_path):
                pass
        async with node_of(right, addresses, tmp_path) as node:
            assert await node.query(NAMES) == [("a",), ("a",)]

    run(scenario())


def test_refused_start_after_a_restore_does_not_lock_out_the_right_release(tmp_path):
    addresses = free_addresses(1)
    host, port = addresses[1]
    backup = tmp_path / "backup"
    new = tmp_path / "new"

    async def scenario():
        async with node_of(Ledger, addresses, tmp_path / "old") as node:
            await node.apply("a")
            assert (
                await asyncio.to_thread(totora, "backup", backup, "--nodes", f"1={host}:{port}")
            ).code == 0
        assert (
            await asyncio.to_thread(totora, "restore", backup, "--data", new, "--id", "1", "--write")
        ).code == 0
        with pytest.raises(ConfigurationError, match=REFUSAL):
            await run_until_it_stops(node_of(UniqueLedger, addresses, new))
        async with node_of(Ledger, addresses, new) as node:
            assert await node.query(NAMES) == [("a",)]

    run(scenario())


def test_refused_join_does_not_lock_out_the_right_release(tmp_path, caplog):
    addresses = free_addresses(2)
    settings = replace(QUICK, segment_bytes=1 << 14)

    def joining(kind):
        return node_of(kind, addresses, tmp_path / "2", 2, join=True)

    async def scenario():
        async with Node(
            1, {1: addresses[1]}, machine=Ledger(), data_dir=tmp_path / "1", settings=settings
        ) as leader:
            for _ in range(4):  # The log is compacted, so the new member needs a snapshot.
                await leader.apply("a" * 20_000)
                await leader.snapshot()
            await leader.members.add(2, addresses[2], voter=False)
            async with joining(UniqueLedger):
                await eventually("it is refused", lambda: "has other `tables`" in caplog.text)
            async with joining(Ledger) as node:
                assert await node.query("SELECT count(*) FROM rows") == [(4,)]

    run(scenario())


def test_earlier_release_is_advised_to_run_the_later_one(tmp_path):
    addresses = free_addresses(1)

    async def scenario():
        async with node_of(PricedLedger, addresses, tmp_path) as node:
            await eventually("version 2", lambda: node.status().upgrade.version_in_force == 2)
            await node.apply("a")
        with pytest.raises(ConfigurationError, match=r"lacks migrations\[2\]: run the release that has it"):
            await run_until_it_stops(node_of(Ledger, addresses, tmp_path))

    run(scenario())


def test_edited_script_is_refused_before_the_first_command(tmp_path):
    addresses = free_addresses(1)

    async def scenario():
        async with node_of(Ledger, addresses, tmp_path) as node:
            assert await node.query(NAMES) == []
        with pytest.raises(ConfigurationError, match=REFUSAL):
            async with node_of(UniqueLedger, addresses, tmp_path):
                pass

    run(scenario())
