"""Tests that open the directories, backups and exports of all releases, and replay their handshakes.

They start no released package.
"""
