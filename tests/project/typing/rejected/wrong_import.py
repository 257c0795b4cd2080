"""The packages that load their names on first use have only those that they export."""

from totora import Dict  # E: it is in totora.objects
from totora.machines import Bukets  # E
from totora.sim import Clutser  # E

__all__ = ["Bukets", "Clutser", "Dict"]
