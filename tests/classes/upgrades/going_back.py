"""A held release in a simulated cluster: what the status says about going back, and what the previous release then does."""

import json
from contextlib import suppress
from dataclasses import replace

from tests.classes.upgrades.deployment import SETTINGS, Deployment
from tests.machinery import probe
from totora import ConfigurationError, SnapshotFailed, VersionTooNew
from totora.cli.classes.records.cluster import Cluster
from totora.cli.classes.records.importing import Choices, Import
from totora.cli.classes.records.plan import new_plan
from totora.cli.support.exits import Failed
from totora.raft.client.diagnosis import describe_release

WAYS = {"the leader executes commands": None, '`execute_on="all"`': "all", "plain class": None}
"""The setting `execute_on` for each way of execution."""


class Held(Deployment):
    def __init__(self, way, disks=()):
        super().__init__(disks, settings=replace(SETTINGS, execute_on=WAYS[way]))

    async def hold(self, source, *ids):
        await self.start(source, *ids, hold=True)
        await self.world.elected()
        await self.world.sleep(2)

    def is_promised(self):
        """Whether the status says that going back is possible."""
        found = {status.id: status for status in self.statuses()}
        (line,) = describe_release(found)
        is_promised = " is possible until " in line
        assert is_promised or " is not possible: " in line
        assert all(status.upgrade.can_go_back for status in found.values()) == is_promised
        return is_promised

    async def compact(self):
        """Leave no saved state of the previous release, unless a removal prevents snapshots."""
        for host in filter(lambda host: host.up, self.hosts.values()):
            with suppress(SnapshotFailed):
                await host.running.snapshot()
                for name in [name for name in host.disk.list() if name.endswith(".checkpoint")]:
                    host.disk.remove(name)

    async def starts(self, source, id):
        try:
            await self.start(source, id, hold=True)
        except ConfigurationError:
            return False
        return True

    async def import_line(self, owner, attribute, key, value):
        """Do what `totora import --force` does. False: it has refused the line."""
        whole = probe.objects(self.hosts[1].running)
        cluster = Cluster(None, None, whole, await whole.program.records.describe(), self.statuses())
        line = {"object": owner, "key": key, "value": value} | ({"attribute": attribute} if attribute else {})
        with new_plan(cluster.sources) as plan:
            work = Import(cluster, plan, Choices(is_forced=True, only_edited=False, entry_max_bytes=1 << 20))
            try:
                assert [each async for each in work.check([(1, json.dumps(line))])]
                await work.write(lambda done: None)
            except Failed, VersionTooNew:
                return False
        return True


def with_version(source, number=9):
    """The release with a marked change, so that it has a version to hold."""
    return source.replace(
        "    @query\n", f"    @command(since={number})\n    def mark(self) -> None: ...\n\n    @query\n", 1
    )
