"""The public names of the executable specification, which `totora.trace.spec` implements."""

from ..trace.spec.rules import RULES
from ..trace.spec.specification import ServerState, Specification, Violation

__all__ = ["RULES", "ServerState", "Specification", "Violation"]
