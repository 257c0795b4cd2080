"""`Service`: a client that connects at its first call.

- `child_processes`: passes the node of a test on to the children of `multiprocessing`.
- `client`: the client that a `Service` opens in each process.
- `leader_task`: runs the `leader_task` of a service while its node leads, and again after a failure.
- `machine`: the state machine of a `Service`.
- `plugin`: what a `Service` needs of a `Plugin`, beyond what its client does.
- `service`: a state machine or replicated objects, which connect to their cluster at the first call.
"""
