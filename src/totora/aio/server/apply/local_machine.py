"""`LocalMachine`: the state machine of a node and what is known about it. It needs no log and no event loop."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final, Generic, TypeAlias, TypeVar, cast

from ....machines.declarations import declarations_of
from ....machines.own import group_of
from ....machines.signature import Signature
from ....machines.timers import TIMERS
from ....ports import AnswerT_co, QueryT_contra, ResultT_co, SnapshotMachine, StateMachine
from ....wire.entries import EntryCodec
from ...user_code.program import fingerprint_of
from .machine_state import MachineState
from .timekeeping import MachineTime

if TYPE_CHECKING:
    from ....machines.objects import Objects

T = TypeVar("T")


class LocalMachine(Generic[T, ResultT_co, QueryT_contra, AnswerT_co]):
    """A state machine with its types, its time and its snapshots. A start restores it before an `Applier` exists.

    is_trial: it only tests a program on a copy of the data. It checks all stored values, and it leaves timers
        pending, because its state would otherwise depend on the time and the duration of the test.
    objects: those that the machine consists of; None: it is another kind.
    declarations: those of these objects.
    program: the fingerprint of its program. state: saves and restores it.
    """

    def __init__(
        self,
        machine: StateMachine[T, ResultT_co, QueryT_contra, AnswerT_co],
        codec: EntryCodec[T],
        signature: Signature,
        *,
        is_trial: bool = False,
    ) -> None:
        self.machine: Final = machine
        self.objects: Final = _objects_in(machine) if signature.has_objects else None
        self.codec: Final = codec
        self.signature: Final = signature
        self.is_trial: Final = is_trial
        self.program: Final = fingerprint_of(signature.classes)
        self.declarations: Final = None if self.objects is None else declarations_of(self.objects.objects)
        self.takes_snapshots: Final = isinstance(machine, SnapshotMachine)
        self.time: Final = MachineTime(machine, has_objects=signature.has_objects)
        self.state: Final = MachineState(
            machine, codec, signature, self.time, self.program, checks_all_values=is_trial
        )

    @property
    def migration_versions(self) -> tuple[int, ...]:
        """The versions that have migrations."""
        versions = {version for each in self.signature.objects.values() for version in each.migrations}
        return tuple(sorted(versions))

    @property
    def conversion_versions(self) -> tuple[int, ...]:
        """The versions with which plain classes become transactional."""
        replicas = () if self.objects is None else self.objects.objects.values()
        return tuple(sorted({each.__totora_converted__ for each in replicas} - {1}))

    def duplicate(self) -> AnyLocalMachine:
        """The same state machine, with its own time and kept results."""
        return LocalMachine(self.machine, self.codec, self.signature)


def _objects_in(machine: object) -> Objects:
    """The simulator wraps the machine."""
    return cast("Objects", group_of(cast("Objects", machine).objects[TIMERS]))


AnyLocalMachine: TypeAlias = LocalMachine[Any, Any, Any, Any]
