"""`RaftNode.start`: starts a node with channels for requests and responses, for threads and any event loop."""

from .node import RaftNode, Requests, Responses

__all__ = ["RaftNode", "Requests", "Responses"]
