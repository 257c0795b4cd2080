"""Tests with real processes, sockets and disks, which a simulation cannot cover."""
