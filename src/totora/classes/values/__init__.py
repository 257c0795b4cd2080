"""Encodes and checks single values of the user's types.

- `attributes`: the state of replicated objects: the initial value of each attribute, and its encoding in snapshots.
- `builder`: decodes stored values that msgspec cannot restore, because it calls the code of their classes.
- `checksums`: checksums of states that are equal on correct replicas, also if their programs differ by an allowed edit.
- `fingerprints`: the digests by which a retry with an idempotency key is recognised.
- `hashed_keys`: encodes the keys of dictionaries for checksums.
- `hints`: functions for type annotations and their initial values.
- `key_type`: checks the keys of a table, and turns prefixes into ranges.
- `large_dicts`: encodes a large dictionary or list in steps, as the same bytes that msgspec writes at once.
- `layout`: the classes that decoding gives for an annotation, and how to reach the values inside them.
- `parts`: takes a stored value apart as far as it has records of which a release lacks a field.
- `row_codec`: encodes the rows of one attribute, and refuses a value that it could not read back.
- `stand_ins`: stand-ins for `wide_values`, with which verification compares the `Builder` with msgspec.
- `stored_fields`: compares stored bytes with the value that was decoded from them.
- `unknown_attributes`: finds the data of records that is in no field, so that their encoding leaves it out.
- `unset_fields`: sets the fields that a dataclass lacks to their defaults.
- `watched_dict`: tells `del d[k]; d[k] = x` from `d[k] = x`, which leave equal dictionaries.
- `written`: what "stored as written" means for the rows, jobs, events and timers of transactional commands.

A *record* is a value with named fields, such as a dataclass. A *wide value* is an integer of more than 64 bits or a
text with a lone surrogate, which msgspec cannot encode.
"""
