"""The parts of a node that differ for a stored machine (docs/design/stored-machines.md)."""
