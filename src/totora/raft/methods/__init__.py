"""Methods with `@command` and `@query`, whose calls become requests.

- `binding`: how the calls of a replicated object reach its node or client.
- `marks`: finds the commands, queries and migrations that another decorator hides.
- `parameters`: checks the parameters of commands and queries, and the arguments of their calls.
- `wrapper`: what all methods that send requests have, in users' objects, ready-made objects and `Etcd`.
"""
