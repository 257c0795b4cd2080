"""Runs a migration of a transactional object as one transaction, in steps if it is called for each row of a table."""

from collections.abc import Callable
from typing import Any

from ....raft.deferred import require_finished
from ....state.machine.steps import Steps
from ...transactions.kept import MigrationWatch, undo
from ...transactions.running import HERE
from ...transactions.transaction import Transaction
from .store import Store


def migrate_rows(
    transaction: Transaction, table: Store, migrate: Callable[[Any, Any], object]
) -> Steps[None]:
    """Call `migrate` with the key and value of each row that the table has now, unless it is deleted meanwhile.

    After each call, the changed rows are encoded into the transaction's own copies of the tables. So decoded values do
    not pile up in memory, and the result does not depend on where this generator pauses. The copies replace the stored
    rows after the last call.
    """

    def migrate_row(key: Any) -> None:
        if not table.draft().has(key):
            return
        try:
            result = migrate(key, value := table.get(key))
            if result is not None and result is not value:
                require_finished("it", result)
                raise TypeError(
                    "it returned a value, which would be lost: change the record in place, or assign the row of the table"
                )
        except Exception as error:
            error.add_note(f"in the row {table.name_of(key)}")
            raise

    watch = None if transaction.protected is None else MigrationWatch(transaction.protected)
    try:
        tables = HERE.call.rows
        before = table.settled() if tables is None else tables[table.table]
        for keys, _ in before.copy().spans():
            for key in keys:
                transaction.execute(migrate_row, (key,))
                if watch:
                    watch.end_row(transaction.drafts.values())
                for draft, rows in transaction.encoded():
                    draft.write(rows)
                yield 1
        if watch:
            watch.compare()
    except BaseException:
        transaction.drop()
        undo(watch.watched if watch else ())
        raise
    yield from transaction.commit_in_steps()
