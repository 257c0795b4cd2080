"""Tests of the commands for classes and ready-made objects. Those for records are in `tests/classes/offline`."""
