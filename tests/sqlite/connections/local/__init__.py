"""Reads on the file of the node of a host."""
