"""`LocalStored`: the `LocalMachine` for a machine that keeps its data on disk."""

from __future__ import annotations

from ....schema.declarations import Declarations, Fact
from ..apply.local_machine import LocalMachine
from ..apply.machine_state import MachineState
from ..apply.timekeeping import MachineTime
from .data import StoredData
from .hooks import require_usable
from .state import StoredState


class LocalStored(LocalMachine):
    """data: calls the machine. stored_state: the same object as `state`. Raises ConfigurationError.

    scripts: the checksums of the scripts with which a `SqliteMachine` builds its tables, by version.
    """

    is_in_memory = False

    def _set_up(self) -> tuple[MachineTime, MachineState]:
        require_usable(self.machine)
        self.scripts: dict[int, str] = getattr(self.machine, "__totora_scripts__", {})
        if self.scripts:  # A version does not come into force while the members declare it differently.
            self.declarations = Declarations.of(
                Fact(version, (each,)) for version, each in self.scripts.items()
            )
        # This runs on the event loop, so it must not call the machine. Each job for the thread has the version instead.
        time = MachineTime(None)
        self.data = StoredData(self.machine)
        self.stored_state = StoredState(
            self.machine, self.data, self.codec, self.signature, time, self.program
        )
        return time, self.stored_state
