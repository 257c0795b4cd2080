"""A simulated cluster with its callers, and the rules that must hold whatever happens to it.

values      no answer, backup or export differs from a value that a caller has got
service     no successful or refused operation, and no stop that `--can-stop` has allowed, ends the service
remedy      the remedy that a refusal names works
leadership  once nothing happens any more, the leader stays
"""

import asyncio
import sqlite3
from contextlib import suppress

from tests.versions.kinds import TIMEOUT_S
from totora import RaftError
from totora.cli.support.stopping import why_not_stop

RECOVERY_S = 25
"""How long the cluster may take to serve again."""


class Broken(Exception):
    """A rule does not hold."""

    def __init__(self, rule, seen):
        super().__init__(f"{rule}: {seen}")


def require_values(acknowledged, earlier_keys, rows, who):
    """Check that `rows` has the keys that callers knew before, and no other amounts than callers have got."""
    if missing := earlier_keys - rows.keys():
        raise Broken("values", f"{who} lacks the keys {sorted(missing)}")
    for key, amount in rows.items():
        if acknowledged.get(key, amount) != amount:
            raise Broken(
                "values", f"{who} has {amount} for key {key}, where a caller got {acknowledged[key]}"
            )


class Site:
    """The hosts of one run, and what their callers have seen.

    voters, learners: the IDs of the members, as the operator knows them.
    pause_s: the time between two writes, or None if the callers only write now and then.
    acknowledged: the first amount of each key that a caller has got.
    refusals: the errors of the latest round of queries, and those with which nodes have ended since their last start.
    serving_versions: the versions that each member had when the cluster last served.
    story: the steps, for the report of a failure.
    """

    def __init__(self, world, installed, kind, pause_s):
        self.world, self.hosts, self.sleep = world, world.hosts, world.sleep
        self.installed, self.kind, self.pause_s = installed, kind, pause_s
        self.voters, self.learners = set(world.nodes), set()
        self.acknowledged, self.refusals, self.serving_versions, self.story = {}, [], {}, []
        self._rng, self._key, self._writer = world.fork(), 0, None
        self._supervised, self._endings = set(), {}

    @property
    def now_s(self):
        return self.world.loop.now_ns / 1e9

    @property
    def members(self):
        return sorted(self.voters | self.learners)

    @property
    def up(self):
        return [id for id, host in self.hosts.items() if host.up]

    def tell(self, step):
        self.story.append(f"{self.now_s:.2f} s: {step}")

    # -- processes

    async def start(self, id, versions=None):
        """Start a node, by default with its former versions.

        A node of a class with `apply` may refuse to run, if its replay has other results. A supervisor tries again.
        """
        host = self.hosts[id]
        self._supervised.discard(id)
        self._endings.pop(id, None)
        try:
            await self.installed.start(host, versions or self.installed.of_host[id])
        except RaftError as error:
            if not self.kind.has_apply:
                raise
            self._endings[id] = str(error)
        host._may_fail = self.kind.has_apply
        self._supervised.add(id)

    async def end(self, ids, how="stop"):
        """End these nodes together. how: "stop", "kill" or "lose_power"."""
        self._supervised.difference_update(ids)
        endings = [getattr(self.hosts[id], how)() for id in ids]
        await asyncio.gather(*filter(None, endings))

    async def start_members(self, versions_of=lambda id: None):
        await asyncio.gather(*(self.start(id, versions_of(id)) for id in self.members))

    async def _supervise(self):
        """Start the nodes again that have ended by themselves, and note their errors as refusals."""
        for id in sorted(self._supervised.difference(self.up)):
            if id not in self._endings:
                self._endings[id] = str(await self.hosts[id].running.stopped())
            self.refusals.append(self._endings[id])
            await self.start(id)

    # -- callers

    async def _call(self, id, call, *arguments):
        """Return the amounts that a call through this node gives, or None if the call fails."""
        acknowledged = self.acknowledged
        earlier_keys = set() if arguments else set(acknowledged)
        try:
            rows = await asyncio.wait_for(call(self.hosts[id], *arguments), 2 * TIMEOUT_S)
        except (RaftError, sqlite3.OperationalError, TimeoutError) as error:
            self.refusals.append(str(error))
            return None
        require_values(acknowledged, earlier_keys, rows, f"node {id}")
        acknowledged |= rows
        return rows

    async def answers(self, id):
        return self.hosts[id].up and await self._call(id, self.kind.read) is not None

    async def write(self, ids=None):
        """Return whether a write through one of these nodes is acknowledged. By default, any member may get it."""
        if not (running := [id for id in ids or self.members if self.hosts[id].up]):
            return False
        self._key += 1
        return await self._call(self._rng.choice(running), self.kind.write, self._key) is not None

    def resume_writes(self):
        async def keep_writing():
            while True:
                await self.sleep(self.pause_s if await self.write() else 0.1)

        if self.pause_s is not None and self._writer is None:
            self._writer = self.world.task(keep_writing())

    def stop_writes(self):
        if self._writer is not None:
            self._writer.cancel()
        self._writer = None

    # -- the rules

    async def leader(self):
        with suppress(AssertionError):
            return await self.world.until(self.world.leader, within_s=RECOVERY_S, step_s=0.05)
        raise Broken("leadership", "no node leads")

    async def serves(self, within_s=RECOVERY_S):
        """Return whether a voter answers in this time, and takes a write too unless the callers write nothing."""
        deadline_s = self.now_s + within_s
        while True:
            self.refusals = []
            await self._supervise()
            answers = await asyncio.gather(*map(self.answers, members := self.members))
            serving = [id for id, does in zip(members, answers, strict=True) if does and id in self.voters]
            if serving and (self._writer is None or await self.write(serving)):
                return True
            if self.now_s >= deadline_s:
                return False
            await self.sleep(1)

    async def require_service(self, rule="service"):
        if not await self.serves():
            raise Broken(rule, f"no service: {max(self.refusals, key=len, default='no node runs')}")
        self.serving_versions |= {id: self.installed.of_host[id] for id in self.up}

    async def require_lasting_leader(self, seconds):
        term = (await self.leader()).raft.current_term
        await self.sleep(seconds)
        if (await self.leader()).raft.current_term > term + 1:
            raise Broken("leadership", "the leader keeps changing")

    async def why_not_stop(self, id, within_s):
        """Return what `totora status --can-stop` says if it still refuses after this time, or else None."""
        deadline_s = self.now_s + within_s
        while True:
            await self._supervise()
            commit_index = max((self.hosts[each].raft.commit_index for each in self.up), default=0)
            await self.sleep(0.25)
            why = why_not_stop(
                id, {each: self.hosts[each].running.status() for each in self.up}, commit_index
            )
            if why is None or self.now_s >= deadline_s:
                return why
            await self.sleep(0.25)
