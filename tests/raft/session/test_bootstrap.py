"""Tests of discovery: nodes that find each other found one cluster or none, in every order of events with three nodes."""

import random
from collections.abc import Iterator
from functools import cache
from typing import Any, Final, NamedTuple

import pytest
from msgspec.structs import replace

from tests.machinery.sizes import sized
from totora.errors import ConfigurationError
from totora.raft.core.configuration import Member
from totora.raft.session.bootstrap import ADDRESSES_MAX, Begin, Bootstrap, Join, Promise, Step, Wait
from totora.raft.wire.presence import Present, digest_of, match_member
from totora.types import Address

EXPECT: Final = 3
IDS: Final = range(EXPECT)
CRASHES: Final = sized(small=1, large=2)
WIPES: Final = 1
WALKS: Final = sized(small=100, large=1_000)
STEPS: Final = 300


def address_of(id: int) -> Address:
    return f"host-{id}", 7000


@cache
def member(id: int, life: int = 0) -> Member:
    return Member(id, *address_of(id), bytes([id, life]) * 8)


# -- a model of three hosts, each with a disk and a process


class Machine(NamedTuple):
    """A host with its disk and its process.

    life: the number of the disk, which rises when a disk is lost.
    promised, begun: the lists of members on the disk.
    told: the responses that the process has received. None: the process does not run.
    """

    id: int
    life: int = 0
    promised: tuple[Member, ...] = ()
    begun: tuple[Member, ...] = ()
    responses: tuple[Present | None, ...] | None = None
    promises: frozenset[tuple[bytes, bytes]] = frozenset()
    ended: str = ""

    @property
    def member(self) -> Member:
        return member(self.id + 1, self.life)

    @property
    def is_looking(self) -> bool:
        return self.responses is not None and not self.begun and not self.ended


type State = tuple[Machine, ...]
NOBODY: Final[tuple[Present | None, ...]] = (None,) * EXPECT


def store_of(member: Member) -> bytes:
    assert member.store_id is not None
    return member.store_id


def founding_of(machine: Machine) -> Bootstrap:
    founding = Bootstrap(machine.member, EXPECT, machine.promised)
    founding.set_addresses([address_of(id + 1) for id in IDS if id != machine.id], {})
    founding._promises.update(machine.promises)
    for id, response in enumerate(machine.responses or ()):
        if response is not None and id != machine.id:
            founding.heard(address_of(id + 1), response)
    return founding


class Model:
    """The possible steps of the machines. The result of each step is computed once."""

    def __init__(self, search: type[Bootstrap] = Bootstrap) -> None:
        self._search = search
        self._heard: dict[Machine, Machine] = {}
        self._acted: dict[Machine, Machine] = {}
        self._answers: dict[tuple[Machine, Member], Present | None] = {}

    def moves(self, state: State, crashes: int, wipes: int) -> Iterator[tuple[State, int, int]]:
        for machine in state:
            for after, crashed, wiped in self.moves_alone(machine):
                if crashed <= crashes and wiped <= wipes:
                    yield changed(state, after), crashes - crashed, wipes - wiped
            if machine.is_looking:
                for other in state:
                    if other.id != machine.id:
                        yield changed(state, self.asks(machine, other)), crashes, wipes

    def moves_alone(self, machine: Machine) -> Iterator[tuple[Machine, int, int]]:
        """Yield the results of steps without other machines, each with its number of crashes and lost disks."""
        if machine.is_looking:
            yield self.act(machine), 0, 0
        down = machine._replace(responses=None, promises=frozenset(), ended="")
        if machine.responses is None:
            yield down._replace(responses=NOBODY), 0, 0
            yield Machine(machine.id, machine.life + 1), 0, 1
        else:
            yield down, int(machine.ended != "refused"), 0

    def asks(self, asking: Machine, asked: Machine) -> Machine:
        """Return the machine after it has received a response, or has noticed that there is none."""
        key = asked, asking.member
        if key not in self._answers:
            self._answers[key] = self._answer(*key)
        answer = self._answers[key]
        responses = list(asking.responses or NOBODY)
        responses[asked.id] = answer
        after = asking._replace(responses=tuple(responses))
        if answer is None:
            return after
        if after not in self._heard:
            # The process remembers a promise that it has received, whatever the next response is.
            promises = frozenset(founding_of(after)._promises.items())
            self._heard[after] = after._replace(promises=promises)
        return self._heard[after]

    def _answer(self, asked: Machine, other: Member) -> Present | None:
        if asked.responses is None or asked.ended == "refused":
            return None
        local_node = asked.member
        if asked.begun:
            # The response of a running node, as in `present_of`.
            you = match_member(asked.begun, other.id, store_of(other))
            founders = digest_of(asked.begun)
            return Present(
                1,
                local_node.id,
                store_of(local_node),
                local_node.host,
                local_node.port,
                founders=founders,
                you=you,
            )
        if asked.ended == "joined":
            return Present(1, local_node.id, store_of(local_node), local_node.host, local_node.port)
        return founding_of(asked).present(1, other.id, store_of(other))

    def act(self, machine: Machine) -> Machine:
        """Return the machine after its next step. The responses on which the step depends may be outdated."""
        if machine not in self._acted:
            self._acted[machine] = self._act(machine)
        return self._acted[machine]

    def _act(self, machine: Machine) -> Machine:
        founding = founding_of(machine)
        founding.__class__ = self._search
        try:
            step = founding.step()
        except ConfigurationError:
            return machine._replace(ended="refused")
        match step:
            case Promise(members):
                assert not machine.promised, "a directory promises once"
                assert machine.member in members, "a list that a node promises names it and its directory"
                founding.promised_durably(members)
                return machine._replace(promised=members, promises=frozenset(founding._promises.items()))
            case Begin(members):
                return machine._replace(begun=members)
            case Join():
                return machine._replace(ended="joined")
            case Wait():
                return machine


def changed(state: State, machine: Machine) -> State:
    return (*state[: machine.id], machine, *state[machine.id + 1 :])


Lists = frozenset[tuple[Member, ...]]


def check(state: State, ever: Lists) -> Lists:
    """Check the conditions that apply to every state.

    ever: all lists with which any machine has founded a cluster so far.
    """
    living = {machine.begun for machine in state if machine.begun}
    assert len(living) <= 1, "two lists are begun by directories that exist at the same time"
    if not living <= ever:
        ever |= living
        stores = [store for members in ever for store in members]
        assert len(stores) == len(set(stores)), "a directory stands in two lists that were begun"
    for machine in state:
        if machine.begun:
            assert machine.begun == machine.promised, "begun is what was promised"
            assert machine.member in machine.begun
            assert len(machine.begun) == EXPECT
    return ever


def search_all(model: Model, crashes: int, wipes: int) -> tuple[int, int]:
    """Visit every state once. Return the number of states, and the number of those in which all nodes have founded the
    cluster.

    A state consists of the numbers of its machines, because numbers are fast to compare.
    """
    machines: list[Machine] = []
    numbers: dict[Machine, int] = {}

    def number(machine: Machine) -> int:
        if machine not in numbers:
            numbers[machine] = len(machines)
            machines.append(machine)
        return numbers[machine]

    @cache
    def moves_alone(one: int) -> list[tuple[int, int, int]]:
        moves = model.moves_alone(machines[one])
        return [(number(after), crashed, wiped) for after, crashed, wiped in moves]

    @cache
    def asks(one: int, other: int) -> int:
        return number(model.asks(machines[one], machines[other]))

    @cache
    def changes_disk(before: int, after: int) -> bool:
        """Return whether the disk changes. `check` depends only on the disks."""
        return machines[before][:4] != machines[after][:4]

    start = tuple(number(Machine(id, responses=NOBODY)) for id in IDS)
    first = (start, crashes, wipes, Lists())
    seen, stack, begun = {first}, [first], 0
    while stack:
        state, crashes, wipes, ever = stack.pop()
        for id, one in enumerate(state):
            moves = [move for move in moves_alone(one) if move[1] <= crashes and move[2] <= wipes]
            if machines[one].is_looking:
                moves += [(asks(one, other), 0, 0) for other in state if other != one]
            for after, crashed, wiped in moves:
                if after == one:
                    continue
                changed = (*state[:id], after, *state[id + 1 :])
                known = ever
                if changes_disk(one, after):
                    known = check(tuple(machines[each] for each in changed), ever)
                found = (changed, crashes - crashed, wipes - wiped, known)
                if found not in seen:
                    seen.add(found)
                    stack.append(found)
                    begun += all(machines[each].begun for each in changed)
    return len(seen), begun


def walk(model: Model, seed: int, crashes: int, wipes: int) -> State:
    """Make one long random run, with more faults than the search through all orders can cover."""
    rng = random.Random(seed)
    state: State = tuple(Machine(id) for id in IDS)
    ever = Lists()
    for _ in range(STEPS):
        found = list(model.moves(state, crashes, wipes))
        if not found:
            break
        usual = [move for move in found if move[1:] == (crashes, wipes)] or found
        state, crashes, wipes = rng.choice(found if rng.random() < 0.1 else usual)
        ever = check(state, ever)
    return state


def test_no_interleaving_bootstraps_two_clusters() -> None:
    """The test covers every order of responses, writes, crashes, restarts and one lost disk, and visits each state once."""
    states, begun = search_all(Model(), CRASHES, WIPES)
    assert states > 50_000
    assert begun, "some orders end with a cluster of all three"


def test_random_runs_bootstrap_at_most_one_cluster() -> None:
    """These runs lose many disks."""
    model = Model()
    for seed in range(WALKS):
        walk(model, seed, crashes=12, wipes=6)


def test_bootstrap_completes_without_disk_loss() -> None:
    """Nodes may crash any number of times. A promise never prevents them from founding the cluster."""
    model, begun = Model(), 0
    for seed in range(WALKS // 4):
        state = walk(model, seed, crashes=6, wipes=0)
        for _ in range(30):
            for machine in state:
                now = state[machine.id]
                if now.responses is None or now.ended:
                    now = now._replace(responses=NOBODY, ended="")
                for other in state:
                    if now.is_looking and other.id != now.id:
                        now = model.asks(now, other)
                if now.is_looking:
                    now = model.act(now)
                state = changed(state, now)
        assert all(machine.begun for machine in state), f"seed {seed}: {state}"
        begun += 1
    assert begun


# -- variants of the algorithm that the search must accept or reject


class _ComparesNothing(Bootstrap):
    """A variant that promises as soon as it sees the expected number of nodes."""

    def _vote(self, others: list[tuple[Address, Present]]) -> Step:
        self._check_consistency(others)
        blocker = self._blocker()
        return Promise(self._all()) if blocker is None else Wait(blocker)


class _BeginsAlone(_ComparesNothing):
    """A variant that founds a cluster after only its own promise."""

    def _await_votes(self, others: list[tuple[Address, Present]]) -> Step:
        return Begin(self.promised)


class _PromisesAgain(Bootstrap):
    """A variant that replaces its promise with the nodes that it sees now."""

    def _await_votes(self, others: list[tuple[Address, Present]]) -> Step:
        step = super()._await_votes(others)
        return self._vote(others) if isinstance(step, Wait) else step


def test_safety_holds_without_view_comparison() -> None:
    """The comparison before a promise only avoids promises that cannot be kept. Without it there is still at most one cluster."""
    search_all(Model(_ComparesNothing), 1, 0)


@pytest.mark.parametrize(
    ("wrong", "what"),
    [(_BeginsAlone, "two lists|in two lists"), (_PromisesAgain, "promises once")],
)
def test_model_checker_finds_seeded_bugs(wrong: type[Bootstrap], what: str) -> None:
    with pytest.raises(AssertionError, match=what):
        search_all(Model(wrong), 1, 1)


# -- steps and messages of one node


def local_node(
    promised: tuple[Member, ...] = (), expect: int = EXPECT, address_count: int = EXPECT
) -> Bootstrap:
    founding = Bootstrap(member(1), expect, promised)
    founding.set_addresses([address_of(id) for id in range(1, address_count + 1)], {})
    founding.heard(address_of(1), founding.present(1, 1, store_of(member(1))))
    return founding


def present(id: int, life: int = 0, **fields: Any) -> Present:
    known = member(id, life)
    usual = Present(1, id, store_of(known), known.host, known.port, EXPECT)
    return replace(usual, **fields)


def all_here(**fields: Any) -> Bootstrap:
    founding = local_node()
    for id in (2, 3):
        founding.heard(address_of(id), present(id, **fields))
    return founding


LIST: Final = (member(1), member(2), member(3))


def waits(founding: Bootstrap) -> str:
    step = founding.step()
    assert isinstance(step, Wait), step
    return step.why


def refused(founding: Bootstrap) -> str:
    with pytest.raises(ConfigurationError) as raised:
        founding.step()
    return str(raised.value)


def test_bootstrap_follows_agreement_and_promises() -> None:
    founding = all_here()
    assert founding.present(1, 2, b"").seen == digest_of(LIST)
    assert waits(founding) == "nodes 1, 2, 3 are here and compare what they see"
    founding.heard(address_of(2), present(2, seen=digest_of(LIST)))
    founding.heard(address_of(3), present(3, promised=digest_of(LIST)))
    assert founding.step() == Promise(LIST)
    founding.promised_durably(LIST)
    assert founding.present(1, 2, b"").promised == digest_of(LIST)
    assert waits(founding) == "2 of 3 nodes are known to have promised (1, 3)"
    founding.heard(address_of(2), present(2, promised=digest_of(LIST)))
    assert founding.step() == Begin(LIST)


def test_returning_node_completes_bootstrap() -> None:
    founding = local_node(LIST)
    founding.heard(address_of(3), present(3, expect=0, founders=digest_of(LIST), you="same"))
    assert founding.step() == Begin(LIST)


def test_missing_nodes_are_explained() -> None:
    founding = local_node()
    founding.missed(address_of(2), "refused")
    founding.heard(address_of(3), present(3))
    assert waits(founding) == "2 of 3 nodes are here (1, 3); host-2:7000: refused"
    founding.set_addresses([address_of(1), address_of(3)], {"more": "no such name"})
    assert waits(founding) == "2 of 3 nodes are here (1, 3); more: no such name"


@pytest.mark.parametrize(("used", "unused"), [("10.0.0.", "fd00::"), ("fd00::", "10.0.0.")])
@pytest.mark.parametrize(
    "but", [None, "own node is not found", "one answers", "one refuses", "one is awaited"]
)
def test_only_a_wholly_silent_family_is_ignored(used: str, unused: str, but: str | None) -> None:
    founding = Bootstrap(member(1), EXPECT)
    ids = (2, 3) if but == "own node is not found" else (1, 2, 3)
    founding.set_addresses([(f"{net}{id}", 7000) for net in (used, unused) for id in ids], {})
    for id in ids:
        founding.heard((f"{used}{id}", 7000), present(id, seen=digest_of(LIST)))
        if id != 3 or but != "one is awaited":
            founding.missed((f"{unused}{id}", 7000), "no answer", is_silent=id != 3 or but != "one refuses")
    if but == "one answers":
        founding.heard((f"{unused}3", 7000), present(3, seen=digest_of(LIST)))
    assert isinstance(founding.step(), Wait if but else Promise)


def test_silent_address_prevents_promise() -> None:
    """A node that does not respond may belong to a cluster."""
    founding = all_here(seen=digest_of(LIST))
    assert founding.step() == Promise(LIST)
    founding.set_addresses([address_of(id) for id in (1, 2, 3, 4)], {})
    assert "host-4:7000: no answer yet" in waits(founding)
    founding.heard(address_of(4), present(4, expect=0))
    assert waits(founding) == "node 4 at host-4:7000 waits to be added to a cluster"


def test_node_with_two_addresses_counts_once() -> None:
    founding = all_here(seen=digest_of(LIST))
    founding.set_addresses([*(address_of(id) for id in (1, 2, 3)), ("::1", 7000)], {})
    founding.heard(("::1", 7000), present(3, seen=digest_of(LIST)))
    assert founding.step() == Promise(LIST)


def test_lists_with_different_addresses_differ() -> None:
    founding = all_here(seen=digest_of(LIST))
    founding.heard(address_of(3), replace(present(3, seen=digest_of(LIST)), host="elsewhere"))
    assert waits(founding) == "nodes 1, 2, 3 are here and compare what they see"


@pytest.mark.parametrize("you", ["absent", "unmet", "same"])
def test_node_joins_existing_cluster(you: Any) -> None:
    founding = local_node()
    founding.heard(address_of(2), present(2, expect=0, cluster_id=b"c" * 16, you=you))
    assert founding.step() == Join("node 2 at host-2:7000 belongs to a cluster")


def test_replaced_directory_gets_hint() -> None:
    founding = local_node()
    founding.heard(address_of(2), present(2, expect=0, founders=b"f" * 16, you="another"))
    assert refused(founding) == (
        "node 1 of the cluster that node 2 at host-2:7000 belongs to had another data directory: restore that, or remove the "
        "member and add it again (totora members)"
    )


def test_promised_node_does_not_join_other_cluster() -> None:
    founding = local_node(LIST)
    founding.heard(address_of(2), present(2, 1, expect=0, founders=b"f" * 16))
    assert "has agreed to start a cluster with nodes 1, 2, 3" in refused(founding)
    founding.heard(address_of(2), present(2, expect=0, cluster_id=b"c" * 16, you="same"))
    assert isinstance(founding.step(), Join), (
        "one of its own cluster, which was added later, has no list to show"
    )


def test_permanent_problem_is_an_error() -> None:
    same_id = local_node()
    same_id.heard(address_of(2), present(1, 1))
    assert refused(same_id).startswith("host-2:7000 has the id 1 too, and another data directory")
    other_number = local_node()
    other_number.heard(address_of(2), present(2, expect=5))
    assert (
        refused(other_number) == "node 2 at host-2:7000 expects 5 nodes, this one 3: give all the same number"
    )
    too_many = local_node(address_count=4)
    for id in (2, 3, 4):
        too_many.heard(address_of(id), present(id))
    assert refused(too_many).startswith("found nodes 1, 2, 3, 4, but the new cluster starts with 3")
    with pytest.raises(ConfigurationError, match="has 63 addresses"):
        local_node(address_count=ADDRESSES_MAX + 1)


def test_node_waits_on_problems_of_peers() -> None:
    twins = local_node()
    twins.heard(address_of(2), present(2))
    twins.heard(address_of(3), present(2, 1))
    assert waits(twins) == "two nodes have the id 2, at host-2:7000 and host-3:7000: give each its own"
    same_address = all_here()
    same_address.heard(address_of(3), replace(present(3), host="host-2"))
    assert "nodes 2 and 3 share the address host-2:7000" in waits(same_address)
    others_promise = local_node()
    for id in (2, 3):
        others_promise.heard(address_of(id), present(id, promised=b"p" * 16))
    assert "has agreed to start a cluster with other nodes or directories" in waits(others_promise)
    lost = local_node(LIST)
    lost.heard(address_of(2), present(2, 1))
    assert waits(lost).startswith(
        "node 2 at host-2:7000 has another data directory than the one that was agreed on"
    )


def test_single_node_bootstrap() -> None:
    founding = local_node(expect=1, address_count=1)
    assert founding.step() == Promise((member(1),))
    founding.promised_durably((member(1),))
    assert founding.step() == Begin((member(1),))
