"""Decodes the state, the calls and the effects of objects for people, for `totora state` and `totora log`.

It builds on `cli.inspection`, which defines the words *effects* and *pieces*.

- `attributes`: decodes the attributes of objects, with the values, jobs, timers and outcomes that they keep as bytes.
- `effects`: decodes what a call did at the leader, for `totora log`.
- `objects_log`: the extension of `totora log` for replicated objects: it decodes their calls and effects.
- `pairing`: finds the effects that belong to each call of a log.
- `typed_calls`: decodes the arguments of calls with the types of the user's objects.
"""
