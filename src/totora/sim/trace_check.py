"""The public names of the trace checker, which `totora.trace.check` implements."""

from ..trace.check import Refused, Verdict, check_trace

__all__ = ["Refused", "Verdict", "check_trace"]
