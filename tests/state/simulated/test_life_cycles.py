"""Random restarts, deploys, joins and repairs keep the rule of docs/design/divergence.md#which-state-wins.

Comparisons need no step, because the nodes make one 4.5 s after a command, and after a replay.
"""

import itertools
import random
from functools import partial

import pytest

from tests.machinery.sqlite_versions import versioned_start
from tests.state.simulated.life_cycles import WILL, Applied, InMemory, LifeCycle, Recorded, rows_of
from totora import Settings
from totora.raft.session.differences import NO_MAJORITY
from totora.sim import World

pytestmark = pytest.mark.slow

MACHINES = (InMemory, Applied, Recorded)


def with_machines(seeds):
    """The machines take turns."""
    return pytest.mark.parametrize(("machine", "seed"), list(zip(itertools.cycle(MACHINES), seeds)))


def run(scenario, machine, seed, monkeypatch, *, sizes, edited_share):
    monkeypatch.setattr("totora.sqlite.methods.auditor.PAUSE_MIN_NS", 3_000_000_000)
    rng = random.Random(seed)
    is_edited = rng.random() < edited_share
    settings = Settings(heartbeat_s=0.4, segment_bytes=1 << 16)
    world = World(seed, size=rng.choice(sizes), joiners=1, settings=settings)
    cycle = LifeCycle(world, rng, machine, versioned_start(monkeypatch), is_edited=is_edited)
    try:
        world.run(lambda _: scenario(cycle))
    except Exception as error:
        error.add_note("\n".join([f"{machine.__name__}, is_edited={is_edited}", *cycle.story]))
        raise


class Losses:
    """Sees each good state that a damaged one replaces, and fails unless the rule allows that.

    good: the members whose state had the row when they were last seen. damaged: all whose state has ever lacked it.
    """

    def __init__(self, cycle, damaged):
        self._cycle, self._damage_count = cycle, len(damaged)
        self._good, self._damaged = set(cycle.members) - set(damaged), set(damaged)
        self._copies, self._contradicted_s = set(), {}

    async def watch(self):
        cycle, log = self._cycle, self._cycle.world.log
        count = len(log)
        while True:
            await cycle.world.sleep(0.1)
            events, count = log[count:], len(log)
            for ns, _, event, fields in events:
                member = cycle.members[fields["node"] - 1]
                if event == "diverged":
                    self._contradicted_s[member] = cycle.now_s
                elif event == "repaired":
                    is_named = ns > cycle.named_ns.get(member, ns)
                    self._replaced(member, cycle.members[fields["peer"] - 1], is_named=is_named)
            if events:
                self._look()

    def _look(self):
        for member in self._cycle.running:
            if WILL in (rows := rows_of(member.host)):
                self._good.add(member)
            elif rows or member in self._good:
                assert member not in self._good or member in self._damaged, "a loss without a repair"
                self._good.discard(member)
                self._damaged.add(member)

    def _replaced(self, member, source, *, is_named):
        cycle = self._cycle
        cycle.tell(f"the state of {source.host.id} is now on", member)
        if WILL not in rows_of(member.host):
            if member in self._good and not is_named:
                assert self._may_lose(member), f"node {member.host.id} has lost its good state"
            self._good.discard(member)
            self._damaged.add(member)
        member.releases |= source.releases
        self._copies.add(member)

    def _is_changed(self, member):
        return len(member.releases | self._cycle.acknowledging) > 1

    def _may_lose(self, member):
        cycle = self._cycle
        is_contradicted = self._contradicted_s.get(member, 0) >= member.started_s
        if self._is_changed(member) and isinstance(member.host.machine, Applied) and not is_contradicted:
            return True  # The rule does not cover a copy for missing evidence.
        # A member that has started since the others were asked counts as absent.
        asked_s = max(member.started_s + 0.5, cycle.now_s - 5)
        reached = {each for each in self._good if each.host.up and each.started_s <= asked_s} | {member}
        unchanged = {each for each in reached if not self._is_changed(each)}
        is_outvoted = self._damage_count > 1 and len(self._damaged) > len(unchanged - self._copies)
        return not unchanged or is_outvoted


def followers_of(cycle):
    """The running followers in a random order, but those with a good state first."""
    followers = [member for member in cycle.running if member is not cycle.leader]
    cycle.rng.shuffle(followers)
    return sorted(followers, key=lambda member: WILL not in rows_of(member.host))


async def restart_one(cycle, *, deploys, other_is):
    followers = followers_of(cycle)
    chosen, other = followers[:1], followers[1:2]
    release = cycle.newest_release + 1
    releases = dict.fromkeys(chosen, release) if deploys else {}
    if other_is == "slow" and other:
        cycle.slow_down(*other)
    restarted = other if other_is == "restarted" else []
    await cycle.restart(restarted + chosen, releases, absent=other if other_is == "absent" else [])


async def restart_good_followers(cycle):
    await cycle.restart([member for member in followers_of(cycle) if WILL in rows_of(member.host)])


async def deploy_any(cycle):
    chosen = cycle.rng.sample(cycle.running, cycle.rng.randint(0, len(cycle.running)))
    await cycle.restart(chosen, dict.fromkeys(chosen, cycle.newest_release + 1))


async def crash_all(cycle):
    await cycle.restart(cycle.running)


async def copy_leader(cycle, *, transfers):
    followers = followers_of(cycle)
    if cycle.leader and len(followers) > 1:
        await cycle.copy(followers[0], cycle.leader)
        if transfers:
            await cycle.transfer(followers[1])
        await cycle.write()


async def join(cycle):
    await cycle.join(cycle.newest_release + cycle.rng.choice([0, 1]))
    await cycle.write()


async def transfer(cycle):
    await cycle.transfer(cycle.rng.choice(cycle.members))
    await cycle.write(reads=False)


STEPS = (
    *(
        partial(restart_one, deploys=deploys, other_is=other_is)
        for deploys in (False, True)
        for other_is in ("well", "slow", "absent", "restarted")
    ),
    *(partial(copy_leader, transfers=transfers) for transfers in (False, True)),
    restart_good_followers,
    deploy_any,
    crash_all,
    join,
    transfer,
)


async def damaged_life(cycle, first_step, *, damages_leader):
    rng, world = cycle.rng, cycle.world
    await cycle.begin()
    await world.sleep(6)
    first = cycle.leader if damages_leader else rng.choice(cycle.members)
    # The same damage on a second node gives it two holders, which are still no majority.
    others = [member for member in cycle.members if member is not first]
    damaged = [first, *rng.sample(others, len(cycle.members) > 3)]
    for member in damaged:
        cycle.damage(member)
    watching = world.task(Losses(cycle, damaged).watch())
    for number, step in enumerate([first_step, *rng.choices(STEPS, k=2)]):
        await step(cycle)
        await world.sleep(rng.choice([0.5, 6]) if number else 6)
        await cycle.bring_back()
        await world.sleep(rng.choice([0.1, 1]))
        await cycle.follow_advice()
    await world.sleep(3)
    watching.cancel()


DAMAGES = [
    (machine, step, is_hardest)
    for is_hardest, steps in ((True, STEPS), (False, STEPS[:5]))
    for step in steps
    for machine in MACHINES
]
"""A damage is soon found, so the first step matters most.

In the hardest cases, the leader is damaged, and no good member is to spare.
"""


@pytest.mark.parametrize(
    ("machine", "step", "is_hardest", "seed"),
    [
        *((*case, seed) for seed, case in enumerate(DAMAGES)),
        # With this seed, two damaged holders face a good majority.
        (InMemory, restart_good_followers, True, 102),
    ],
)
def test_random_runs_keep_good_states(machine, step, is_hardest, seed, monkeypatch):
    hardest_size = 5 if step is restart_good_followers else 3
    sizes = [hardest_size] if is_hardest else [3, 3, 4, 5]
    scenario = partial(damaged_life, first_step=step, damages_leader=is_hardest)
    run(scenario, machine, seed, monkeypatch, sizes=sizes, edited_share=0)


def names_choice(cycle):
    """Only another build of SQLite may leave no member with original data."""
    hosts = [member.host for member in cycle.running if isinstance(member.host.machine, Recorded)]
    return cycle.is_edited and any(NO_MAJORITY in (host.running.status().diverged or "") for host in hosts)


def has_rows(cycle, member):
    return rows_of(member.host).items() >= cycle.acknowledged.items()


async def choose_state(cycle):
    assert not any(has_rows(cycle, member) for member in cycle.members), "a member is original"
    chosen, *others = cycle.rng.sample(cycle.members, len(cycle.members))
    cycle.acknowledged = rows_of(chosen.host)
    for member in others:
        await cycle.copy(member, chosen)
    # With several builds, a write before this comparison would need another choice.
    await cycle.world.sleep(7)


async def settle(cycle):
    """Wait as a rolling deploy does, until all members answer and have the acknowledged rows."""

    def is_settled():
        for member in cycle.members:
            assert member.host.up, f"node {member.host.id} has stopped"
            assert not member.host.running.status().quarantined, f"node {member.host.id} is quarantined"
        statuses = [member.host.running.status() for member in cycle.members]
        return cycle.leader and not any(status.diverged or status.unusable for status in statuses)

    await cycle.world.sleep(cycle.rng.choice([1, 6]))
    await cycle.world.until(lambda: is_settled() or names_choice(cycle), step_s=0.5)
    if names_choice(cycle):
        await choose_state(cycle)
        await cycle.world.until(is_settled, step_s=0.5)


async def ordinary_life(cycle):
    rng = cycle.rng
    await cycle.begin()
    for step in rng.sample(["deploy", "join", rng.choice(["restart", "deploy", "transfer"])], 3):
        await settle(cycle)
        waiting = rng.sample(cycle.members, len(cycle.members))
        if step == "deploy":
            release = cycle.newest_release + 1
            while waiting:
                # One member always keeps the acknowledged state.
                count = rng.choice([1, len(cycle.members) - 1])
                await cycle.restart(waiting[:count], dict.fromkeys(waiting, release))
                del waiting[:count]
                await settle(cycle)
        elif step == "join":
            assert await cycle.join(cycle.newest_release + rng.choice([0, 1]))
        elif step == "restart":
            await cycle.restart(waiting[: rng.randint(1, len(waiting))])
        else:
            await cycle.transfer(waiting[0])
    await settle(cycle)
    assert await cycle.write()

    def have_rows():
        return all(has_rows(cycle, member) for member in cycle.members)

    await cycle.world.until(lambda: have_rows() or names_choice(cycle), step_s=0.5)
    await settle(cycle)
    assert have_rows()
    if not cycle.is_edited:
        assert not [fields for _, _, event, fields in cycle.world.log if event == "diverged"]
        assert not any(member.host.running.status().unacknowledged for member in cycle.members)


@with_machines(range(18))
def test_random_deploys_and_joins_need_no_operator(machine, seed, monkeypatch):
    run(ordinary_life, machine, seed, monkeypatch, sizes=[2, 3, 3], edited_share=0.6)


def test_run_in_which_each_member_repeats_a_record_of_another_build(monkeypatch):
    run(ordinary_life, Recorded, 32, monkeypatch, sizes=[2, 3, 3], edited_share=0.6)


async def mistaken_deploy(cycle):
    """An edit gives a command another effect: on a minority when it is new, and on the other followers in a replay."""
    rng, world = cycle.rng, cycle.world
    await cycle.begin()
    await settle(cycle)
    original, followers = cycle.leader, followers_of(cycle)
    count = rng.randint(1, len(cycle.members) // 2)
    await cycle.restart(followers[:count], dict.fromkeys(followers, 1))
    await settle(cycle)
    cycle.spares_new_commands = False
    await cycle.restart(followers[count:], dict.fromkeys(followers, 1))
    await world.sleep(6)
    assert not original.host.running.status().quarantined
    await cycle.follow_advice()
    assert rows_of(original.host) == cycle.acknowledged


@with_machines(range(6))
def test_random_edits_outvote_no_original_by_their_replays(machine, seed, monkeypatch):
    run(mistaken_deploy, machine, seed, monkeypatch, sizes=[3, 3, 5], edited_share=1)
