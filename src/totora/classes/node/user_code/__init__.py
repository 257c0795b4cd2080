"""Analyzes the code of users: where it may run, what its snapshots may miss, and its mistakes.

- `completeness`: decides whether a snapshot is known to restore all data of a program.
- `core_schemas`: finds the code that a pydantic class can call.
- `decoding_code`: finds the code of the user that runs when a value is decoded.
- `loaded_source`: finds the source of a function as this process has loaded it.
- `mistakes`: finds mistakes in calls while they run, for `Service.testing` and `totora run --dev`.
- `passive`: proves that types and values are *passive*: using them runs no code of the user.
- `query_code`: reads the code of a query, to find out whether it may use an object without rows.
- `short_code`: reads the code of a call, to find out whether it may run on the event loop.

Code is *short* if it is proven not to loop or wait, so that it may run on the event loop.
"""
