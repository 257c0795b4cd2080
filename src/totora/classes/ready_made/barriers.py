"""State machine of barriers: a process waits at a barrier until a given number of processes have arrived."""

import msgspec

from ...state.machine.steps import Steps, in_steps
from ...state.machine.waking import not_yet
from ...state.methods.method import command, query
from ..declaring.waiting import wake
from .leases import LeaseHolder


class Gate(msgspec.Struct, array_like=True):
    """A barrier at which processes wait.

    size: the number of processes that must arrive.
    arrived: the leases of the processes that have arrived.
    """

    size: int
    arrived: dict[int, None] = {}


class Barriers(LeaseHolder):
    """Barriers by name. A barrier opens when enough processes have arrived, and can then be used again.

    gates: the barriers at which processes wait, by name.
    waiting: the name of the barrier, by the lease of each waiting process.
    through: the leases of processes whose barrier has opened.
    """

    __totora_builtin__ = True

    gates: dict[str, Gate]
    waiting: dict[int, str]
    through: dict[int, None]

    @command
    @in_steps
    def arrive(self, name: str, size: int, ttl_ns: int) -> Steps[tuple[int, bool]]:
        """Arrive at a barrier. Returns a lease, and whether the barrier is now open.

        Raises ValueError for an invalid size or TTL, and if processes already wait with another size.
        """
        gate = self.gates.get(name) or Gate(size)
        if size < 1 or size != gate.size:
            raise ValueError(
                f"{name!r} waits for {gate.size}, not {size}" if size > 0 else "who should come?"
            )
        lease = self.leases.grant(ttl_ns)
        gate.arrived[lease] = None
        if len(gate.arrived) < size:
            self.gates[name] = gate
            self.waiting[lease] = name
            return lease, False
        self.gates.pop(name, None)
        for other in gate.arrived:
            self.waiting.pop(other, None)
            self.through[other] = None
            wake(self, other)
            yield 1
        return lease, True

    def lease_ended(self, lease: int) -> None:
        self.through.pop(lease, None)
        name = self.waiting.pop(lease, None)
        if name is not None:
            gate = self.gates[name]
            del gate.arrived[lease]
            wake(self, lease)
            if not gate.arrived:
                del self.gates[name]

    @query
    def is_through(self, lease: int) -> bool:
        """Return True if the barrier has opened, and False if the lease has ended.

        Raises NotYet while processes are missing.
        """
        if lease in self.waiting:
            gate = self.gates[self.waiting[lease]]
            raise not_yet(self, f"{len(gate.arrived)} of {gate.size} are there", key=lease)
        return lease in self.through
