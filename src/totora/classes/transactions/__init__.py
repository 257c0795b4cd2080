"""What one call has read and written, until it commits. It knows rows, but no replicated object.

- `assignments`: finds the line that has changed an attribute, after the call has ended.
- `draft`: one attribute as one transaction sees it.
- `group`: what the transactions of one state machine share.
- `held`: the decoded values that the program still refers to, found by their reference counts.
- `indexes`: declared indexes of tables.
- `kept`: finds a command that changes a record of an earlier call, for example one from a cache.
- `local`: transactions without a log, as in unit tests and constructors.
- `lost_changes`: reports the changes of records that a call has made and that are not stored.
- `nesting`: applies the limit of `schema.depth` within the execution of an entry, where it depends on the rules.
- `paging`: what the pages of tables and indexes share: their limit, and the argument `before`.
- `query_view`: what a query in a thread sees besides rows, while commands change the state.
- `randomness`: random numbers that are equal on all replicas.
- `running`: describes the call that each thread executes, and tells the calls of state machines from those of users.
- `sent_records`: reports attributes that are no fields, in records outside of tables.
- `sharing`: refuses one record in two rows.
- `transaction`: one command, query or migration of transactional objects.

A transaction changes the state only when it commits, so it can be abandoned at any line. Whether it succeeds depends on
values, never on their bytes, which differ between replicas.

A counter, such as the last ID of a queue, is *staged* if the transaction has a private copy of it. A *kept record* is
one of an earlier call that the program still refers to.
"""
