"""The base classes of replicated objects, and what their methods use. Only this package knows all of `__totora__`.

- `call_results`: wrappers that check, copy or translate the result of a method, for plain and transactional classes.
- `call_types`: defines how the calls of replicated objects are executed.
- `calling`: what is special about the calls of replicated objects, such as those within a command.
- `columns`: makes each attribute of a transactional object use its row.
- `context`: the time, IDs, random numbers and timers of the current command, and the time of a query.
- `conversion`: lets the tables of a class act as the dictionaries of the plain class that other members still run.
- `direct_options`: refuses the options of a request for a call that is executed directly.
- `events`: the events of users' objects on a node.
- `finished`: checks by their results that methods have run.
- `idempotency`: the outcomes of the calls with an idempotency key.
- `late_chains`: finds timers that keep setting their next one for a time that has passed.
- `listing`: the items of `objects=[...]`, and their check before a node or client takes them.
- `metadata`: the data that totora keeps in a replicated object.
- `migrations`: methods that change the state once, when a version comes into force.
- `names`: decides which object a transaction means when it uses one by a global name, as in `stock.take.direct(...)`.
- `replicated`: `Replicated`, the base class whose annotated attributes are the state.
- `schedules`: the periods of repeating timers, the timers that have failed, and what operators do.
- `state_guard`: reports uses of an object's state in a process that does not have the state.
- `state_version`: the tables of all objects at one entry.
- `stored_calls`: calls that are kept inside a timer or another entry.
- `tables`: `Table`, and the rows behind the attributes of transactional objects.
- `timer_types`: the schema that wrote the call of each timer, where commands run once.
- `timers`: the time of commands, and the calls that wait for it.
- `transaction_calls`: runs commands and queries in a transaction, and checks their results.
- `transactional`: `Transactional`, the base class whose commands take effect completely or not at all.
- `waiting`: implements `not_yet` and `wake` for replicated objects.

A *plain* class derives from `Replicated` but not from `Transactional`, so every node executes its commands. A *chain*
is a sequence of timers, each set by the one before. An object's *group* is what all objects of its state machine share.
"""
