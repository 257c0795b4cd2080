"""Shows that a refactoring has changed nothing that a simulated node does (CONTRIBUTING.md).

    make same-behaviour COMMIT=main ONLY=tests/state/stored/test_edits.py

The tests of the working tree run once with its source, and once with that of the commit. They serve only as scenarios.
Both sides use the same tests, because the source of a test's machine is part of that machine's fingerprint. So if a test
imports a name that has moved, keep an alias until the comparison has passed.

Equal traces prove nothing about a branch that no scenario reaches. They also show nothing of real threads, and show
the file of a stored machine only through its checksums and snapshots.

- `__main__`: the command, and the scenarios that it runs by default.
- `comparison`: runs the scenarios with both sources, and compares their traces.
- `plugin`: the plugin of pytest that records everything that leaves a simulated node.
- `traces`: the files of the traces.
"""
