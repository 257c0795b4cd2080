"""Decodes the log of a cluster for people, for `totora log`.

The *effects* of a call are what it did at the leader, such as the rows that it wrote. The log has them before the call,
in one or more chunks, which the code calls *pieces*.

- `calls`: decodes the calls of replicated objects in entries and timers.
- `earlier_batches`: finds the batches that a reader needs if it begins in the middle of a log with effects.
- `effect_text`: the effects and the outcome of a call as lines of text, from their JSON form.
- `entries`: selects and prints the entries of a log of any type.
- `names`: checks the names that the user selects.
- `statements`: the statements and the outcome of a call of a SQLite method.
- `values`: turns values into JSON for people.
"""
