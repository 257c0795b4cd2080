"""The public names of the executable specification, which `totora.trace.spec` implements."""

from ..trace.records import ServerState
from ..trace.spec.rules import RULES, Violation
from ..trace.spec.specification import Specification

__all__ = ["RULES", "ServerState", "Specification", "Violation"]
