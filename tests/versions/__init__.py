"""Random histories that mix changes of Python and SQLite with changes of members, stops, crashes and transfers.

    python -m tests.versions --seeds 0:500
    python -m tests.versions --seed 44

hosts       gives each simulated host its own versions of Python and SQLite
kinds       the four kinds of state, whose values depend on those versions
site        a cluster with its callers, and the rules that must hold
history     the steps of an operator and the failures, chosen by a seed
backups     checks the values in backups and exports
"""
