"""The simulated environment of a node: clock, network, disk and worker thread.

An incarnation is the life of a node's process, from one start to its stop or crash. Each has its own gate, through
which the simulator pauses or crashes it.

- `call_threads`: simulated threads for slow calls of the user.
- `clock`: an event loop in virtual time, and the `Clock` of a node on this loop.
- `disk`: an in-memory disk that loses unsynced data in a crash.
- `gate`: the boundary between one incarnation of a node and the simulated world.
- `machine_access`: checks that a node touches its stored machine only in the jobs of the machine's thread.
- `machine_files`: the directory of a stored machine on a simulated host.
- `machine_thread`: the simulated thread of a stored machine.
- `network`: a simulated network with hosts, links, streams and datagrams.
- `sampling`: random choices that use only `random()`, whose results are the same in all versions of Python.
- `sleepers`: lets a command take simulated time in the middle of a job, while its node continues.
- `stand_ins`: simulated clocks and seeded random numbers for the commands that only the leader executes.
- `worker`: a simulated worker thread.
"""
