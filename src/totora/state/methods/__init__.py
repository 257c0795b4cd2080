"""Methods with `@command` and `@query`, whose calls become requests.

- `binding`: how the calls of a replicated object reach its node or client.
- `call`: turns the call of a method into a request.
- `digests`: recognises a retry with an idempotency key.
- `machines`: what callers need of a state machine that has methods in place of `apply`.
- `marks`: finds the commands, queries and migrations that another decorator hides.
- `messages`: defines how the calls of methods are encoded in the log.
- `method`: `@command` and `@query`, and the `Method` that they leave in a class.
- `parameters`: checks the parameters of commands and queries, and the arguments of their calls.
- `results`: the types of results, and the limits of those that are kept for idempotency keys.
- `wrapper`: what all methods that send requests have, in users' objects, ready-made objects and `Etcd`.

Words:

* The *owner* of a method is its object. The *caller* of an object is the node or client that sends its calls.
* A *mark* notes that a method was decorated with `@command`, `@query` or `@migration`.
* A *relay*, or *portal*, passes calls from other threads to the event loop of the caller.
"""
