"""Commands run once: the leader executes a call and records its effects, and every node applies those.

- `agreement`: keeps the leader from storing a value that another release would lose, and from losing one itself.
- `agreement_choice`: chooses how the leader agrees on types, by whether the log has a catalog.
- `applying`: changes the state as a call did at the leader.
- `before_catalog`: what differs while the leader executes commands, and the log has no catalog yet.
- `callers`: what the leader checks before it commits a command whose caller has another release.
- `catalog_changes`: the changes by which a leader brings the catalog up to its release.
- `hidden_fields`: keeps the values of fields that the leader or the caller of a command lacks.
- `imports`: checks the entry of an import or an undo.
- `leader_state`: the state after all commands that this leader has executed, including those that are not applied yet.
- `leader_timers`: the timers after all commands that this leader has executed.
- `list_items`: compares the items of a list, tuple or set with those that it had before a command.
- `migrating`: runs the migrations of an upgrade on a `LeaderState`, and returns their encoded effects.
- `put_values`: gives a value that a caller has encoded for a `Dict`, `Set` or `Queue` the form of the agreed type.
- `recorder`: executes calls on a `LeaderState`, and returns their encoded effects.
- `row_ranges`: the leader's bytes of rows that no command has changed.
- `timer_pauses`: timers that keep hitting the time limit run less and less often, because each run blocks all commands.
- `unchanged_keys`: notes the keys that a command has assigned, deleted or fetched without a change.

The *catalog* is the log's list of the program's objects, commands and types. An *agreed* type is the one that the log
records for an attribute. A field is *lacked* if it is stored, but the leader's or the caller's release does not declare
it.

A *hidden field* is a stored field that the leader's release lacks, or whose removal is not in force yet. A leader's
state is *uncertain* if it has an interrupted call, or an import that the nodes may still refuse. Later proposals then
need a new one.

`Recorder._once` answers a repeated idempotency key with its first outcome, or with `KeyReused` if the call differs. A
call uses its key even if it raises an error, unless it was interrupted, was late, or needs another release.

To add a kind of effect, take these steps. `QueriesWoken` is a small example of steps 1, 3 and 5.

1. Add a struct with a free tag in `classes/store/changes.py`, and add it to the union `Change`.
2. Earlier releases cannot decode it, and would stop. So add a name to `rules.Rule`, with a number that no
   release has yet. Create the change only if the entry has these rules; `Context.every` raises `VersionTooNew` until
   then. If the state then depends on the change, the log must require these rules, so yield that condition in
   `Versions._needs`, even while it is false.
3. In the method that commands call, refuse queries with `writing`, and call `at_commit`
   (`classes/transactions/transaction.py`). The leader records the change. Unit tests and execution on every node call
   the function `effect` instead, so both must do the same.
4. If a later command can read the change, the leader must show it before it is applied. For a counter, use `staged`,
   and list it in `_counted` of `leader_state`. Note anything else in `LeaderState.keep`, and forget it in `settle`, as
   `leader_timers` does.
5. Add a `case` to `EffectsApplier._apply`. It must not fail, and must run no code of the user. If it decides the
   outcome of the call, handle it in `_steps` instead, and add it to `_DECIDING`. Migrations and imports use
   `_apply_all`, so such a change must not occur in them.
6. If it carries a value of the user, fit that to its agreed type in `Agreement.check`. To keep its hidden fields, pass
   the value to `Transaction.sends` before `at_commit`, note it in `CheckedTransaction.add`, and put the fields back in
   `hidden_fields`.
7. New state must be in snapshots, as the annotated attributes of a ready-made object are. Add such an object in
   `Program._common_objects`.
8. If users can see the change, describe it for `totora log` in `cli/classes/inspection/effects.py`.
"""
