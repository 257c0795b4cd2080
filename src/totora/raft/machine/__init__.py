"""What a node needs for any state machine. Nothing here knows replicated objects.

- `buckets`: a mapping for large states, which a snapshot does not copy.
- `bytecode`: reads the instructions of functions.
- `checksums`: compares the named checksums of two states.
- `deadlines`: deadlines by key, in the order of their times.
- `discarded_calls`: recognizes a call that would do nothing, because its result is discarded.
- `fragment`: some bytes of a part of a snapshot.
- `hooks`: the methods of a user's state machine that a node calls, and the check that each call runs their bodies.
- `lines`: lines of the user's program.
- `listing`: checks the items of `objects=[...]`, and finds their plug-in.
- `local_failures`: errors of a state machine that are caused by its host.
- `members`: the members of a class as its author wrote them.
- `method_types`: reads the annotations of `apply` and `query`, and reports those that cannot be used.
- `migration_failed`: why a version has not come into force.
- `moment`: the batch whose commands are being executed.
- `plugin`: the private interface by which replicated objects extend the library.
- `signature`: the types of a state machine: its commands, queries and results.
- `sorted_keys`: keys in sorted order, for range queries.
- `steps`: long work of a state machine, in steps between which the event loop can run.
- `view`: tells whether a query in a thread has read one state, while commands continue.
- `waiters`: who waits for which key or prefix of a replicated object.
"""
