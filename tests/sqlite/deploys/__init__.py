"""Deploys releases of a class with SQLite methods in the simulator. See `python -m tests.sqlite.deploys --help`.

`edits` has the first release and the edits that give later ones. `site` restarts the hosts while callers go on.
`generated` combines the edits at random.
"""
