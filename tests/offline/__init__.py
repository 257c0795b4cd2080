"""Tests of backups, and of the data of a stopped node."""
