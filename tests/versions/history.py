"""The steps of an operator and the failures of one history, which a seed chooses."""

import asyncio
import gc
import logging
import random
import re
import time
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from tempfile import TemporaryDirectory

import pytest

from tests.classes.deploys.search import Outcome, reduce_garbage_collection
from tests.versions.backups import check_backup, take_backup
from tests.versions.hosts import OLD, Installed
from tests.versions.kinds import KINDS
from tests.versions.site import RECOVERY_S, Broken, Site
from totora import RaftError, Settings, Wanted
from totora.sim import World
from totora.sim.world import SEGMENT_BYTES

STEPS, SPARE_HOSTS = 5, 5
REMEDIES_MAX = 3
"""A remedy may lead to another refusal with a further remedy, but not endlessly."""


def kind_of(seed):
    return KINDS[seed % len(KINDS)]


class History:
    """One run. Creating it patches `sqlite3` and the version of Python, until `monkeypatch` is undone."""

    def __init__(self, seed, monkeypatch):
        self._rng = rng = random.Random(seed)
        self._timing_rng = random.Random(f"timing {seed}")
        kind, settings = kind_of(seed), Settings(heartbeat_s=0.4, segment_bytes=SEGMENT_BYTES)
        size = rng.choice([1, 1, 3, 3, 3, 3, 5])
        self._world = World(seed, size=size, joiners=SPARE_HOSTS, machine=kind.machine, settings=settings)
        self._installed = Installed(monkeypatch, self._world)
        self.site = Site(self._world, self._installed, kind, pause_s=rng.choice([None, 2.5, 0.3]))
        self._mix = rng.choice(kind.mixes)
        self._spare = sorted(self._world.hosts.keys() - self.site.voters)
        self._has_mixed = False
        self._backups = []

    def run(self):
        """Raise `Broken` if a rule does not hold."""
        self._world.run(lambda _: self._play())
        for backup in self._backups:
            with TemporaryDirectory() as folder:
                check_backup(backup, self.site.kind, self._installed, self._mix, self._rng, Path(folder))

    async def _play(self):
        site, rng = self.site, self._rng
        await self._begin()
        steps = [self._upgrade] * 3 + [self._change_members] * 4 + [self._crash] * 2
        for _ in range(STEPS):
            await rng.choice([*steps, self._restart_all, self._transfer])()
            if rng.random() < 0.4:
                await site.write()
            if rng.random() < 0.3:
                await rng.choice([self._back_up, self._take_snapshot])()
            await site.sleep(rng.choice([0, 0.5, 4]))
        term = (await site.leader()).raft.current_term
        await site.sleep(12)
        if (await site.leader()).raft.current_term > term:
            await site.require_lasting_leader(12)
        site.pause_s = site.pause_s or 1
        site.resume_writes()
        await site.require_service()
        site.stop_writes()
        await self._restart_waiting_nodes()

    async def _begin(self):
        site, rng = self.site, self._rng
        for host in site.hosts.values():
            host.machine_delay_ns = 30_000_000, 60_000_000
        preferred = [rng.choice(site.members)] if rng.random() < 0.3 else []
        for id in preferred:
            site.hosts[id].priority = 1
        is_mixed = rng.random() < 0.4
        versions = {id: self._draw_versions() if is_mixed else OLD for id in site.members}
        site.tell(f"start {site.kind.name} with {versions}, priority {preferred}, pause {site.pause_s}")
        await site.start_members(versions.get)
        await site.sleep(4)
        for _ in range(RECOVERY_S):
            if await site.write():
                break
            await site.sleep(1)
        site.resume_writes()
        await site.require_service()

    def _draw_versions(self, *, unlike=None):
        versions = self._rng.choice([each for each in self._mix if each != unlike])
        self._has_mixed |= versions != OLD
        return versions

    # -- remedies

    async def _recover(self, *, has_lost_host=False):
        """After a crash or a restart of all nodes, the cluster may refuse calls, but only with a remedy that works."""
        site = self.site
        if await site.serves(12):
            return await site.require_service()
        for _ in range(REMEDIES_MAX if site.kind.has_apply else 1):
            refusals = " ".join(site.refusals)
            if indexes := re.findall(r"accept[-_]replay[ =](\d+)", refusals):
                if site.up == site.members:  # A single node with `apply` refuses by ending its process.
                    await site.require_lasting_leader(6)
                accepts = has_lost_host or self._rng.random() < 0.3
                await (self._accept(max(map(int, indexes))) if accepts else self._go_back())
            elif site.kind.has_apply and "restart" in refusals:
                site.tell("stop the writes, and restart all nodes together")
                site.stop_writes()
                await site.end(site.members)
                await site.start_members()
            if await site.serves():
                break
        await site.require_service("remedy")
        site.resume_writes()
        return None

    async def _go_back(self):
        site = self.site
        site.tell("go back to the former versions")
        site.stop_writes()
        await site.end(site.members)
        await site.start_members(site.serving_versions.get)

    async def _accept(self, index):
        site, settings = self.site, self._world.settings
        site.tell(f"accept other values up to entry {index}")
        site.stop_writes()
        await site.end(site.members)
        site.acknowledged = {}
        self._world.settings = replace(settings, accept_replay=index)
        await site.start_members()
        await site.serves()
        self._world.settings = settings

    async def _restart_waiting_nodes(self):
        """Restart each node whose status advises that, which must then answer. The writes have been stopped."""
        site = self.site
        for id in site.members:
            if site.hosts[id].up and "restart" in (site.hosts[id].running.status().unusable or ""):
                site.tell(f"restart the waiting node {id}")
                await site.end([id])
                await site.start(id)
                deadline_s = site.now_s + RECOVERY_S
                while not await site.answers(id):
                    await site.require_service("remedy")
                    if site.now_s >= deadline_s:
                        raise Broken(
                            "remedy", f"node {id} does not answer after its restart: {site.refusals}"
                        )
                    await site.sleep(1)

    async def _make_stoppable(self, id):
        """Wait until `--can-stop` allows the stop of a node, and follow its advice. This may stop the writes."""
        site = self.site
        if (why := await site.why_not_stop(id, 12)) is None:
            return
        site.tell(f"refused: {why.text}")
        site.stop_writes()
        await self._restart_waiting_nodes()
        if why := await site.why_not_stop(id, 10):
            for other in re.findall(r"repair --id (\d+)", why.text):
                with suppress(RaftError):
                    await site.hosts[int(other)].running.repair(source=id)
            if why := await site.why_not_stop(id, RECOVERY_S):
                raise Broken("remedy", f"node {id} may never stop: {why.text}")

    # -- restarts and failures

    async def _upgrade(self):
        site = self.site
        id = self._rng.choice(site.members)
        if len(site.voters) < 3 and id in site.voters:
            return await self._restart_all()
        versions = self._draw_versions(unlike=self._installed.of_host[id])
        site.tell(f"upgrade {id} to {versions}")
        await self._make_stoppable(id)
        await site.end([id])
        if self._rng.random() < 0.6:
            await site.require_service()
        await site.start(id, versions)
        await site.require_service()
        site.resume_writes()
        return None

    async def _restart_all(self):
        site, how, versions = (
            self.site,
            self._rng.choice(["stop", "kill", "lose_power"]),
            self._draw_versions(),
        )
        site.tell(f"{how} all, and start them with {versions}")
        late = [(await site.leader()).id] if self._timing_rng.random() < 0.5 and len(site.members) > 2 else []
        if late:
            # The followers learn of a commit late, so only the leader has applied this write.
            await site.write(late)
            self._world.isolate(late[0])
            site.tell(f"node {late[0]} is cut off after a write, and starts late")
        await site.end(site.members, how)
        self._world.heal()
        await asyncio.gather(*(site.start(id, versions) for id in site.members if id not in late))
        for id in late:
            await site.serves(5)
            await site.start(id, versions)
        await self._recover()

    async def _crash(self):
        site, rng = self.site, self._rng
        id = rng.choice([(await site.leader()).id, rng.choice(site.members)])
        how, is_lost = rng.choice(["kill", "lose_power"]), len(site.voters) > 2 and rng.random() < 0.4
        site.tell(f"{how} {id}" + (" for good, and remove it" if is_lost else ""))
        if rng.random() < 0.5:
            await site.write()
        await site.end([id], how)
        await site.sleep(rng.choice([0.2, 6]))
        if is_lost and await self._request([], [id], tries=4) is None:
            await self._recover(has_lost_host=True)
        else:
            await site.start(id)
            await site.require_service()

    async def _ask_leader(self, step, request):
        self.site.tell(step)
        with suppress(RaftError, TimeoutError):
            await asyncio.wait_for(request((await self.site.leader()).running), RECOVERY_S)
        await self.site.require_service()

    async def _transfer(self):
        id = self._rng.choice(sorted(self.site.voters))
        await self._ask_leader(f"transfer to {id}", lambda node: node.transfer(id))

    async def _take_snapshot(self):
        await self._ask_leader("take a snapshot", lambda node: node.snapshot())

    async def _back_up(self):
        self.site.tell("back up")
        if (backup := await take_backup(self.site)) is not None:
            self._backups.append(backup)

    # -- changes of the members

    async def _request(self, add, remove, tries=1):
        """Like `_request_change`, but restart the waiting nodes and ask again if a refusal advises that."""
        refusal = await self._request_change(add, remove, tries)
        if refusal is None or "restart" not in refusal:
            return refusal
        self.site.tell(f"refused: {refusal}")
        self.site.stop_writes()
        await self._restart_waiting_nodes()
        if "restart" in ((refusal := await self._request_change(add, remove, tries)) or ""):
            raise Broken("remedy", f"the change is refused again: {refusal}")
        return refusal

    async def _request_change(self, add, remove, tries):
        """Ask for a change, switch off the hosts that are no members then, and return the refusal if there is one."""
        site, refusal = self.site, None
        for _ in range(tries):
            staying = [id for id in site.up if id in site.voters and id not in remove]
            node = (site.hosts[staying[0]] if staying else await site.leader()).running
            try:
                await node.members.change(add, remove, if_needed=True, timeout_s=RECOVERY_S)
            except RaftError as error:
                refusal = str(error)
                await site.sleep(2)
            else:
                refusal = None
                await site.end(remove)
                await site.sleep(0.5)
                break
        configuration = (await site.leader()).raft.configuration
        if refusal is not None and configuration.voters_old:
            raise Broken("service", f"the change stays half done: {refusal}")
        site.voters = set(configuration.voters)
        site.learners = {each.id for each in configuration.members} - site.voters
        await site.end(sorted(self._installed.of_host.keys() - set(site.members)))
        return refusal

    async def _draw_change(self):
        """Return the members to add and to remove, whose new hosts are started. Both are empty if nothing can change."""
        site, rng = self.site, self._rng
        kinds = ["add", "learner", "replace", "replace", "exchange"] * (len(self._spare) >= len(site.voters))
        kinds += ["remove", "remove", "demote"] * (len(site.voters) > 1) + ["promote", "drop"] * bool(
            site.learners
        )
        old = rng.choice([(await site.leader()).id, rng.choice(sorted(site.voters))])
        match kind := rng.choice(kinds or ["nothing"]):
            case "nothing":
                return [], []
            case "promote":
                return [Wanted(min(site.learners))], []
            case "demote":
                return [Wanted(old, voter=False)], []
            case "remove":
                return [], [old]
            case "drop":
                return [], [min(site.learners)]
        new, versions = (
            [self._spare.pop(0) for _ in (site.voters if kind == "exchange" else [old])],
            self._draw_versions(),
        )
        site.tell(f"start {new} with {versions}")
        for id in new:
            await site.start(id, versions)
        add = [Wanted(id, *site.hosts[id].address, kind != "learner") for id in new]
        return add, {"replace": [old], "exchange": sorted(site.voters)}.get(kind, [])

    async def _change_members(self):
        site = self.site
        add, remove = await self._draw_change()
        if not (add or remove):
            return
        roles = [f"{each.id} becomes a {'voter' if each.votes else 'learner'}" for each in add]
        site.tell(", ".join([*roles, *(f"{id} leaves" for id in remove)]))
        refusal = await self._request(add, remove)
        await site.require_service()
        if refusal is None:
            site.resume_writes()
            return
        site.tell(f"refused: {refusal}")
        if not self._has_mixed:
            raise Broken(
                "service", f"a change is refused although all hosts have the same versions: {refusal}"
            )
        if "--can-stop" in refusal:
            await self._change_in_steps(add, remove)

    async def _change_in_steps(self, add, remove):
        """Follow the advice of a refused change: add, demote, and remove once `--can-stop` allows the stop."""
        site = self.site

        async def require_change(add, remove):
            if (add or remove) and (refusal := await self._request(add, remove, tries=3)):
                raise Broken("remedy", f"the remedy is refused too: {refusal}")
            await site.require_service("remedy")

        await require_change(add, [])
        await require_change([Wanted(id, voter=False) for id in remove if id in site.voters], [])
        for id in remove:
            await self._make_stoppable(id)
            await require_change([], [id])
        site.resume_writes()


def play(seed):
    """Run the history of a seed. An error gets a note with the steps that have led to it."""
    with pytest.MonkeyPatch.context() as monkeypatch:
        history = History(seed, monkeypatch)
        try:
            history.run()
        except Exception as error:
            error.add_note("\n".join(history.site.story))
            raise
    return history.site.story


def outcome_of(seed):
    """Run the history of a seed in a worker process."""
    reduce_garbage_collection()
    logging.getLogger("totora").setLevel(logging.CRITICAL)  # The nodes of exports would log their warnings.
    began_s, kind, text = time.process_time(), "", ""
    try:
        play(seed)
    except Exception as error:
        kind, text = type(error).__name__, str(error)
    gc.collect(1)
    return Outcome(seed, kind, text, processor_s=time.process_time() - began_s)
