"""The entry points by which the lower layers reach this package."""

from typing import Final

from ..state.machine.plugin import RESTORE_MARKS, Plugin

PLUGIN: Final = Plugin(
    service="totora.classes.caller.service:SIDE",
    testing="totora.classes.node.testing:SIDE",
    caller="totora.classes.caller.plugin:SIDE",
    checking="totora.classes.node.checking:SIDE",
    offline="totora.classes.offline.plugin:SIDE",
    node="totora.classes.node.plugin:SIDE",
)

RESTORE_MARKS.append("totora.classes.caller.execution:marked")
