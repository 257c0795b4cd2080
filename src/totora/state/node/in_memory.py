"""Builds the node of a state machine that keeps its state in memory."""

from typing import Final

from ...config import Settings
from ...errors import ConfigurationError
from ...raft.node.directory.restoring import Restore
from ...reasons import Explanation
from ..apply.applier import Applier
from ..apply.local_machine import LocalMachine
from ..machine.hooks import require_runnable_hooks
from ..machine.signature import index_parameter
from ..replica.context import Context
from ..replica.judging.divergence import Auditor
from ..replica.replica import Replica
from ..replica.saver import StateSaver
from ..replica.saving.checkpoints import Checkpoints
from .machine_parts import MachineParts, Site, common_observers
from .plugin import NodeSide


def build(local: LocalMachine, site: Site, applier_kind: type[Applier] = Applier) -> MachineParts:
    """Create the parts that apply the log to a state in memory, and that save, compare and repair that state."""
    node = site.node
    applier = applier_kind(local, site.around, node.settings)
    context = Context(node, applier, StateSaver(node, applier), site.supervisor)
    checkpoints = Checkpoints(context, node.opened, lambda: auditor.may("save"))
    auditor: Auditor = Auditor(context, checkpoints, node.opened, site.send)
    replica = Replica(context, node.opened, checkpoints, auditor)

    def warning() -> Explanation | None:
        return Explanation(text) if (text := auditor.comparer.warning) else auditor.replay.doubt.warning

    return MachineParts(
        replica=replica,
        observers=lambda _: common_observers(replica),
        next_index=lambda: applier.progress.applied_index + 1,
        warning=warning,
        replay_applier=applier_kind,
    )


def restore_of(local: LocalMachine) -> Restore:
    state = local.state
    return Restore(state.install, local.program, local.takes_snapshots, state.may_refuse, state.values, None)


def _check(machine: object, objects: object | None, settings: Settings) -> None:
    require_runnable_hooks(machine)
    # A decorator may supply further arguments itself, so only the parameters of the outermost function count.
    index = index_parameter(machine, follow_wrapped=False)
    if index is not None and index.default is index.empty:
        raise ConfigurationError(
            f"{type(machine).__name__}.apply needs `{index.name}`, but only a machine that keeps its data on disk gets "
            "the index of a command: give it a method applied_index(), or remove the parameter"
        )


SIDE: Final = NodeSide(LocalMachine, restore_of, build, _check)
