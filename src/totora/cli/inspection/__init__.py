"""Decodes the state and the log of a cluster for people, for `totora state` and `totora log`.

The *effects* of a call are what it did at the leader, such as the rows that it wrote. The log has them before the call,
in one or more chunks, which the code calls *pieces*.

- `attributes`: decodes the attributes of objects, with the values, jobs, timers and outcomes that they keep as bytes.
- `calls`: decodes the calls of replicated objects in entries and timers.
- `earlier_batches`: finds the batches that a reader needs if it begins in the middle of a log with effects.
- `effect_text`: the effects and the outcome of a call as lines of text, from their JSON form.
- `effects`: decodes what a call did at the leader, for `totora log`.
- `entries`: selects and prints the entries of a log of any type.
- `names`: checks the names that the user selects.
- `objects_log`: the extension of `totora log` for replicated objects: it decodes their calls and effects.
- `pairing`: finds the effects that belong to each call of a log.
- `statements`: the statements and the outcome of a call of a SQLite method.
- `typed_calls`: decodes the arguments of calls with the types of the user's objects.
- `values`: turns values into JSON for people.
"""
