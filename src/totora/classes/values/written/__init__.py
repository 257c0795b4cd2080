"""What "stored as written" means for the rows, jobs, events and timers of transactional commands.

- `before_rules_7`: how entries with rules before `Rule.STORED_AS_WRITTEN` check and encode values.
- `check`: encodes a value, decodes it again, and refuses it unless both are the same.
- `comparison`: the definition of "stored as written".
- `messages`: encodes the jobs, events and calls of timers that a transactional command creates.
"""
