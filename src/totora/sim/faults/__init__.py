"""The kinds of faults, their random schedules, and the injector that applies them.

- `basic`: faults of processes, networks and disks.
- `callers`: a client process that works with every workload, and only tells whether its calls get an answer.
- `clocks`: faults that leave nodes with outdated readings of the wall clocks of others.
- `degraded`: faults that leave a node or a connection partly working.
- `divergence`: kinds of faults that make a replica differ or replace its state, with what an operator may do meanwhile.
- `injector`: schedules of random faults, and the injector that applies them to a simulated cluster.
- `lagging`: kinds of faults that bring a node into a rare state: its log is truncated, or it needs a snapshot.
- `lasting`: faults that one node keeps until the end of a run.
- `membership`: random membership changes as a kind of fault.
- `operations`: actions of an operator as kinds of faults.
"""

# These modules register their faults. The order of `FAULTS` is part of the header of a trace.
from . import operations, lagging, membership, basic, clocks, divergence, degraded, lasting  # noqa: F401, I001  # pyright: ignore[reportUnusedImport]
from .injector import FAULTS, KINDS, Fault, Injector, check_kinds, schedule

__all__ = ["FAULTS", "KINDS", "Fault", "Injector", "check_kinds", "schedule"]
