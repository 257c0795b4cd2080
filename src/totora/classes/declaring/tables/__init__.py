"""The state of transactional objects: rows of encoded values, and `Table`, through which commands and queries use them.

- `attribute`: an annotated attribute of a transactional class, and its rows in snapshots.
- `migration`: runs a migration as one transaction.
- `outside`: how a program uses the state outside of any call: before an object is in use, or in a unit test.
- `results`: lets a method return tables and their ranges, as a plain class returns dictionaries.
- `store`: the typed view of one stored table, and the way to its draft.
- `table`: the mapping through which commands and queries use many rows, and `TableView`: a range of its keys.

A *store* has the rows of one attribute and their codec. A *draft* holds one transaction's reads and uncommitted writes
of one attribute. The *set-up* is the time before an object is in use.
"""
