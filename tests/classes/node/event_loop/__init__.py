"""Which code of the user runs on the event loop of a node."""
