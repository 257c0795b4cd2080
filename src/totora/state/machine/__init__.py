"""What a node needs for any state machine. It reaches replicated objects only through `plugin`.

- `buckets`: a mapping for large states, which a snapshot does not copy.
- `checksums`: compares the named checksums of two states.
- `fragment`: some bytes of a part of a snapshot.
- `hooks`: the methods of a user's state machine that a node calls, and the check that each call runs their bodies.
- `listing`: checks the items of `objects=[...]`, and finds their plug-in.
- `members`: the members of a class as its author wrote them.
- `method_types`: reads the annotations of `apply` and `query`, and reports those that cannot be used.
- `migration_failed`: why a version has not come into force.
- `moment`: the batch whose commands are being executed.
- `plugin`: the private interface by which replicated objects extend the library.
- `result_members`: the members of the union that `apply` returns, and the results that two releases can compare.
- `signature`: the types of a state machine: its commands, queries and results.
- `steps`: long work of a state machine, in steps between which the event loop can run.
- `view`: tells whether a query in a thread has read one state, while commands continue.
- `waiters`: who waits for which key or prefix of a state machine or a replicated object.
- `waking`: waking by key: a query names what it waits for, and is repeated only after that has changed.

Words:

* A *side* is what the plug-in implements for one layer of the library.
* A *run* is the context in which a thread executes calls.
* A *topic* is the key, prefix or object for whose change a query waits.
"""
