"""The run player: turns a trace of any Raft implementation into one HTML page that shows the run step by step.

It reads the format of traces, but uses neither the simulator nor a node. `totora.sim` and the command line call it.
"""

from __future__ import annotations

from .data import Failure, Note
from .page import make_page

__all__ = ["Failure", "Note", "make_page"]
