"""The state machine behind etcd's API: keys with their history, leases and transactions.

It needs no I/O and no clock. A *version* is a key with its value after one change, and a *name* is a key as Latin-1
text. Long work runs in *steps*, between which the event loop can do other things. *Rules* are totora's feature levels.

- `answers`: answers of the store, and the errors that its requests can cause.
- `checksum`: checksums of all keys.
- `costs`: how much the operations of a transaction would examine, return, and add to the store.
- `decoding`: decodes a large transaction in steps, one operation at a time.
- `feed`: the changes of the store for the watches of this process.
- `guard`: checks at each request whether its user may make it.
- `history`: finds versions by key, by revision, and in the order of their changes.
- `keys`: keys with their history: changes, compaction, and what the watches of this process need.
- `leases`: a key that depends on a lease is deleted when the lease ends.
- `limits`: limits for the result of a request, and for the size of the store after it.
- `ranges`: ranges of keys, and sets of them.
- `reading`: answers requests for a range of keys, as etcd 3.6 does: first the revision, then filters, order and limit.
- `requests`: executes the requests of the API, within their limits.
- `rights`: users, their roles, and what they may do.
- `state`: the state of the store, as its components see it.
- `store`: the state machine behind etcd's API.
- `transactions`: checks transactions as etcd does: their size, their keys, and whether they change a key twice.
- `users`: executes requests about users and roles.
- `versions`: versions of keys.
- `watching`: the next changes of a range, for watches of other processes that use the store from Python.
"""

from .answers import Answer
from .history import Change
from .store import Store

__all__ = ["Answer", "Change", "Store"]
