"""Runs replicated objects in a node. The node knows this package only through `raft.node.plugin`."""
