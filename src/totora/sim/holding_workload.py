"""An earlier name of `totora.sim.workloads.holding`."""

from .workloads.holding import HoldingWorkload

__all__ = ["HoldingWorkload"]
