"""Real nodes on hosts that know each other by different addresses. In the simulator, one name works for all.

- `test_table`: chooses the rows, and runs each in a private network.
- `events`: what happens to the cluster of a row, and what must hold afterwards.
- `cluster`: the hosts, the ways to list them, and a client.
- `member`: the program of a host, for this release or an earlier one.
"""
