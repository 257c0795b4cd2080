"""A simulated workload for indexes: people who compete for a few unique names.

Each command and query compares the indexes with a sorted scan of the rows that it sees.
"""

import random
from collections.abc import Sequence
from dataclasses import dataclass
from functools import partial
from typing import Any, Final, Literal, cast

import msgspec

from ...class_names import encoded_as
from ...classes.declaring.metadata import as_owner
from ...classes.declaring.tables.table import Table
from ...classes.declaring.transactional import Transactional
from ...classes.objects import Objects
from ...classes.transactions.indexes.index import Index
from ...classes.transactions.local import LocalTransaction
from ...errors import NotUnique
from ...raft.session.requests import Stale
from ...state.methods.method import command, query
from ...types import Entry, NodeId
from ..env.clock import MS, S
from ..env.gate import spend_command_time
from ..env.sampling import pick
from ..world import Host, World
from .callers import CallersWorkload, Turn, check_equal_replicas

NAME: Final = "Registry"
PEOPLE: Final = 10
NAMES: Final = tuple("abcdefghijkl")
TIMEOUTS_S: Final = (0.3, 2.0, 5.0, 5.0)

DURATIONS_NS: Final = (*[0] * 30, *[10 * MS] * 6, 200 * MS, 200 * MS, 1 * S, 3_600 * S)
"""The possible durations of a query or a group of commands. The longest stands for code that never ends."""

type _Kind = Literal["assign", "rename", "swap", "delete", "clear"]
_KINDS: Final = cast("Sequence[_Kind]", (*["assign"] * 8, *["rename", "swap"] * 4, *["delete"] * 3, "clear"))

EQUALS_SCAN: Final = "an index equals a sorted scan"
NO_DUPLICATES: Final = "a unique index refuses exactly the duplicates"


@dataclass
class Person:
    name: str
    rank: int


class Step(msgspec.Struct, frozen=True, array_like=True):
    """A change that a command makes to the table of people.

    id: the key of the person to change.
    number: the rank of a new person or, for a swap of names, the key of the other person.
    """

    kind: _Kind
    id: int
    name: str
    number: int


@encoded_as("totora.sim.workloads.names:Declined")
class Declined(Exception):
    """The error of a command that has found by itself that it would leave two people with the same name."""


class Registry(Transactional):
    """A table of people with a unique index of their names. This is the first release of the simulated program."""

    __totora_like_user__ = True

    people: Table[int, Person] = Table()
    by_name = people.unique(lambda each: each.name)

    def __init__(self) -> None:
        super().__init__(NAME)

    def _indexes(self) -> list[tuple[Index[int, Person, *tuple[Any, ...]], tuple[str, ...]]]:
        return [(self.by_name, ("name",))]

    def _compare(self) -> None:
        for index, fields in self._indexes():
            # Read the index before scanning the table. A command always sees the records that it has already read, so
            # an earlier scan could hide a fault of the index.
            found = index.keys()
            scan = sorted((*(getattr(each, name) for name in fields), id) for id, each in self.people.items())
            assert found == [each[-1] for each in scan], f"{EQUALS_SCAN}: {index} has {found}, not {scan}"

    def _has_duplicates(self) -> bool:
        return len({each.name for each in self.people.values()}) < len(self.people)

    def _make(self, step: Step) -> None:
        people = self.people
        if step.kind == "assign":
            people[step.id] = Person(step.name, step.number)
        elif step.kind == "clear":
            people.clear()
        elif step.kind == "delete":
            people.pop(step.id, None)
        elif step.kind == "rename" and step.id in people:
            people[step.id].name = step.name
        elif step.id in people and step.number in people:
            one, other = people[step.id], people[step.number]
            one.name, other.name = other.name, one.name

    @command
    def change(self, steps: tuple[Step, ...], is_careful: bool) -> None:
        """Apply these steps to the table.

        is_careful: check the indexes after each step, and raise Declined if a scan finds a duplicate name at the end.
            The unique index then has nothing to refuse.
        """
        spend_command_time()
        for step in steps:
            self._make(step)
            if is_careful:
                self._compare()
        if is_careful and self._has_duplicates():
            raise Declined

    @query
    def verify(self) -> int:
        return self.verified_count()

    def verified_count(self) -> int:
        self._compare()
        assert not self._has_duplicates(), f"{NO_DUPLICATES}: {dict(self.people)}"
        return len(self.people)


class RankedRegistry(Registry):
    """The second release of `Registry`. It adds an index without declaring a new version."""

    __totora_like_user__ = True

    people: Table[int, Person] = Table()
    by_rank = people.index(lambda each: (each.rank, each.name))

    def _indexes(self) -> list[tuple[Index[int, Person, *tuple[Any, ...]], tuple[str, ...]]]:
        return [*super()._indexes(), (self.by_rank, ("rank", "name"))]


class NamesWorkload(CallersWorkload[Objects]):
    """Clients that together send about `rate_per_s` calls per second. Each start of a node chooses its release."""

    patience_s: float = max(TIMEOUTS_S)

    def __init__(self, world: World, *, clients: int = 6, rate_per_s: float = 5.0) -> None:
        self._rng = world.fork()
        super().__init__(world, clients, rate_per_s)
        self._slow_down_calls(self._rng, DURATIONS_NS)

    def machine(self) -> Objects:
        return Objects([pick(self._rng, (Registry, RankedRegistry))()])

    # -- clients

    def _new_handle(self) -> Objects:
        return Objects([Registry()])

    def _turn(self, rng: random.Random, handle: Objects) -> Turn:
        return partial(self._call, rng, cast(Registry, handle.objects[NAME]))

    async def _call(self, rng: random.Random, registry: Registry) -> None:
        call = self._ask if rng.random() < 0.4 else self._change
        await self._count_outcome(call(rng, registry, pick(rng, TIMEOUTS_S)))

    async def _change(self, rng: random.Random, registry: Registry, timeout_s: float) -> str:
        steps = tuple(
            Step(pick(rng, _KINDS), pick(rng, range(PEOPLE)), pick(rng, NAMES), pick(rng, range(PEOPLE)))
            for _ in range(pick(rng, (1, 1, 2, 4)))
        )
        is_careful = rng.random() < 0.5
        try:
            await registry.change.using(timeout_s=timeout_s)(steps, is_careful)
        except Declined:
            return "undone"
        except NotUnique:
            assert not is_careful, f"{NO_DUPLICATES}: there is none after {steps}"
            return "duplicate"
        return "ok"

    async def _ask(self, rng: random.Random, registry: Registry, timeout_s: float) -> str:
        await registry.verify.using(timeout_s=timeout_s, read=pick(rng, (None, Stale(60))))()
        return "read"

    # -- after the faults

    def farewell(self, id: NodeId) -> Any:
        return Registry.change.messages[f"{NAME}.change"]((), True)

    def check(self, log: Sequence[Entry[Any]], hosts: Sequence[Host]) -> None:
        for host in hosts:
            registry = cast(Registry, cast(Objects, host.machine).objects[NAME])
            LocalTransaction(as_owner(registry), writes=False).run(registry.verified_count)
        check_equal_replicas(hosts)
