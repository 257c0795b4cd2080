"""Tests that open the directories, backups and exports of all releases. They start no released package."""
