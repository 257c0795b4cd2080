"""The `NodeSide` of replicated objects."""

from typing import Final

from ...config import Settings
from ...state.node.in_memory import restore_of
from ...state.node.plugin import NodeSide
from ..objects import Objects
from .apply.local import LocalObjects, runs_once
from .hooks import require_runnable_objects
from .runtime import ObjectsRuntime


def _check(machine: object, objects: object | None, settings: Settings) -> None:
    require_runnable_objects(machine)
    if isinstance(objects, Objects):
        runs_once(objects, settings)


SIDE: Final = NodeSide(
    LocalObjects, restore_of, lambda local, site: ObjectsRuntime(local, site).parts, _check
)
