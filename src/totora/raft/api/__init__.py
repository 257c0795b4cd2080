"""The futures, iterators and calls between threads that `Node` and `Client` share.

- `appends`: encodes the entries of a request within the limits of their size.
- `backend`: what carries out the requests of `Node` and `Client`: the runtime of a node, or the connection of a client.
- `body`: the body of an `async with` block that is cancelled when its lock or leadership is lost, or its node stops.
- `callers`: the callers whose entries or commands share a group, each with its own outcome.
- `commits`: futures that wait until more is committed, on a node or in a client process.
- `discarded_calls`: recognizes a call that would do nothing, because its result is discarded.
- `discovery_names`: how a node finds the others by DNS names, and its own ID by its hostname.
- `flag`: something that happens once on a node, and for which any thread, greenlet or event loop can wait.
- `futures`: futures for the outcomes of requests.
- `interrupts`: tells the exception of a signal handler from a fault of the data.
- `leadership`: tells a program about the leadership of its node.
- `lines`: finds the user's program, or a state machine, on the stack.
- `members`: `node.members` and `client.members`: list and change the members of the cluster.
- `owners`: the thread or task that takes a lease.
- `pending`: what a call returns until it is awaited.
- `portal`: calls from threads, greenlets and other event loops into the event loop of a node or client.
- `ranges`: groups of ranges to read: those of one iteration of the event loop are confirmed, loaded and sent together.
- `steps`: asynchronous iterators that continue after a cancelled or failed step.
- `watching`: iterators over the log: the present entries, or new ones as they are committed.

A *group* has the requests of one iteration of the event loop, which are sent together. A *lease* here is the
time-limited hold on a lock or a job, and its *owner* is the thread or task that has taken it.
"""
