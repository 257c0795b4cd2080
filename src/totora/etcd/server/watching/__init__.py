"""Reports changes of the store to watches, and to calls that wait for a change.

- `changes`: lets a call of the server wait for a change of keys.
- `events`: encodes changes as the responses of a watch, each of a limited size.
- `guarded_watches`: a stream of watches that lasts only while its user has the rights, and its member keeps up.
- `range_index`: finds the ranges that contain a key, without looking at all of them.
- `watches`: reports changes of the store to the watches of this node's clients.
"""
