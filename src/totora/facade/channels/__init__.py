"""`RaftNode.start`: starts a node with channels for requests and responses, for threads and any event loop.

- `node`: starts a node in its own thread, with one channel for requests and one for responses.
"""

from .node import RaftNode, Requests, Responses

__all__ = ["RaftNode", "Requests", "Responses"]
