"""Checks that need more than the trace: the memory, disks and state machines of nodes."""
