"""The public names of the executable specification, which `totora.trace.spec` implements."""

from ..trace.spec.specification import RULES, ServerState, Specification, Violation

__all__ = ["RULES", "ServerState", "Specification", "Violation"]
