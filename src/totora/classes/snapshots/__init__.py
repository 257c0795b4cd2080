"""Snapshots and checksums of replicated objects.

- `agreed_values`: lets a replica read its rows and events as their agreed types say.
- `backlogs`: the part and the checksums of one `Backlog` in one snapshot.
- `capture`: one snapshot of replicated objects, from the state to verified parts.
- `contents`: the content of a snapshot of replicated objects: parts of the form (object, attribute, value).
- `findings`: what a snapshot needs to know about values that are not stored as rows.
- `fragments`: some bytes of a part, so that commands continue while a large part is made.
- `gone_attributes`: reports the stored attributes that a class no longer has.
- `headers`: the parts of a snapshot that hold no attribute.
- `histories`: the part and the checksums of one history of events in one snapshot.
- `reading`: turns the fragments of a snapshot into parts for a restore, without holding a whole backlog as one of them.
- `sorted_tables`: the tables whose parts are in the order of their keys in a snapshot.
- `stored_types`: the schemas in a snapshot, stored so that earlier releases ignore them.
- `table_sums`: gives restored tables the checksums of their values.
- `tables`: the parts of one table in one snapshot, and the checksums of its decoded values.

A *part* is one byte string of a snapshot, which encodes an object's name, an attribute's name and a value. A *tree* is
a copy of a value without its reference cycles. *Corrections* record what decoding alone would not restore.
"""
