"""An executable specification of Raft. Start with `specification.py`."""
