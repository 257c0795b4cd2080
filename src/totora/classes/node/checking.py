"""The `CheckingSide` of replicated objects, for the simulator and for `totora run --dev`."""

from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from typing import Final

from ...errors import SnapshotFailed
from ...state.determinism.checking import CheckingSide, InspectedObjects
from ...state.machine.listing import Listed
from ...state.methods.call import Call
from ...types import NodeId
from ..declaring.metadata import is_ready_made
from ..declaring.transactional import Transactional
from ..objects import Objects
from ..plain.plain_values import PlainValues
from ..snapshots.capture import Capture
from ..transactions.lost_changes import LostChange
from ..transactions.running import HERE
from .hooks import require_runnable_objects
from .user_code.mistakes import checked_objects


class _Inspected:
    def __init__(self, machine: Objects) -> None:
        self._machine: Final = machine
        self.by_name: Mapping[str, object] = machine.objects

    def require_runnable(self) -> None:
        require_runnable_objects(self._machine)

    def report_changed_results(self, report: Callable[[str], object]) -> None:
        def on_changed_result(_: str, change: LostChange) -> None:
            report(change.cause)

        self._machine.group.lost_changes.on_changed_result = on_changed_result

    def first_loss(self) -> str | None:
        own = {name: each for name, each in self._machine.objects.items() if not is_ready_made(type(each))}
        capture = Capture(own, PlainValues)
        # A failed snapshot is no loss, because the node then keeps its log.
        with suppress(SnapshotFailed):
            list(capture.parts())
        return next(iter(capture.losses), None)

    def verified_parts(self) -> list[bytes]:
        capture = self._machine.capture()
        parts = list(capture.parts())
        for part in parts:
            capture.verify(part)
        return parts


class _Side:
    def inspected(self, machine: object) -> InspectedObjects | None:
        return _Inspected(machine) if isinstance(machine, Objects) else None

    def compared_state(self, replica: object) -> dict[str, object]:
        skipped = getattr(replica, "__totora_uncompared__", ())
        members = replica.__getstate__() if isinstance(replica, Transactional) else vars(replica)
        return {
            name: each for name, each in members.items() if not isinstance(each, Call) and name not in skipped
        }

    def is_run_once(self) -> bool:
        return HERE.call.new_command is not None

    def with_checks(self, node: NodeId, objects: Iterable[Listed], execute_on: str | None) -> Objects:
        return checked_objects(node, objects, execute_on)


SIDE: Final[CheckingSide] = _Side()
