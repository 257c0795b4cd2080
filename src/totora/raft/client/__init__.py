"""A client process: its connection to a node, and its requests until they have an outcome."""
