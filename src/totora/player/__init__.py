"""The run player: turns a trace of any Raft implementation into one HTML page that shows the run step by step.

It reads the format of traces, but uses neither the simulator nor a node. `totora.sim` and the command line call it.

- `captions`: the explanation of each kind of step, with its rule and its function.
- `cases`: chooses the explanation of each record.
- `data`: reads a trace and makes the data of the page: events with their explanations, states, logs and messages.
- `messages`: follows the messages of a trace to their receivers.
- `page`: writes the data of a run into the HTML page.
- `server`: what the player knows about one server while it reads a trace.
"""

from .data import Failure, Note
from .page import make_page

__all__ = ["Failure", "Note", "make_page"]
