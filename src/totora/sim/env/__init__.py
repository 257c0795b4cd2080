"""The simulated environment of a node: clock, network, disk and worker thread."""
