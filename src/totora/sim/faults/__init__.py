"""The kinds of faults, their random schedules, and the injector that applies them."""

# These modules register their faults. The order of `FAULTS` is part of the header of a trace.
from . import operations, lagging, membership, basic, clocks, divergence, degraded  # noqa: F401, I001  # pyright: ignore[reportUnusedImport]
from .injector import FAULTS, Fault, Injector, check_kinds, schedule

__all__ = ["FAULTS", "Fault", "Injector", "check_kinds", "schedule"]
