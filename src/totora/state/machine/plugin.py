"""`Plugin`: the private interface by which replicated objects extend the library, which names none of their modules.

Each object brings the plug-in with it (`listing`), and so does the `Signature` of their state machine. A layer of the library
describes what it needs as a protocol in its own module `plugin`.
"""

from dataclasses import dataclass
from typing import Final


@dataclass(frozen=True, slots=True, kw_only=True)
class Plugin:
    """The import paths (`module:name`) of what replicated objects implement for each layer of the library.

    Each is imported only when it is used, so a client loads no code of a node.
    """

    service: str
    """The import path of the code that checks the objects of a `Service` (`facade.service.plugin.ServiceSide`)."""
    testing: str
    """The import path of the node code that `Service.testing` needs (`facade.service.plugin.TestingSide`)."""
    caller: str
    """The import path of the code with which a node or client calls the objects (`facade.plugin.CallerSide`)."""
    checking: str
    """The import path of the code that inspects the objects for determinism (`determinism.checking.CheckingSide`)."""
    offline: str
    """The import path of the code that `check_upgrade` needs for the objects (`offline.plugin.OfflineSide`)."""
    node: str
    """The import path of the code with which a node runs the objects (`state.node.plugin.NodeSide`)."""


RESTORE_MARKS: Final[list[str]] = []
"""The context managers within which `restore` of every state machine in memory runs, as `module:name`.

A custom machine has no plug-in, but it may use replicated objects. They must know that a node calls them, because a request
would otherwise be sent by each replica. So their package adds a context manager when it is imported.
"""
