"""Connections between nodes, over TCP or UDP, and connections of clients to a node."""
