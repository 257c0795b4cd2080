"""Runs a migration of a transactional object as one transaction, in steps if it is called for each row of a table."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from functools import partial
from typing import Any

from ..own import Group
from ..steps import Steps
from ..transaction import Transaction
from .store import Store, stores_of


def migrate_rows(group: Group, table: Store, migrate: Callable[[Any, Any], object]) -> Steps[None]:
    """Call `migrate` with the key and the value of each row that the table has now, unless an earlier call has deleted it.

    The changed rows are stored after each call, so that memory does not grow with the table, and no result depends on where a
    step ends. If a call fails, copies bring back all rows of all objects.
    """
    transaction = Transaction(group)
    for replica in group.objects.values():
        transaction.undo += (
            partial(each.replace_rows, each.rows.copy()) for each in stores_of(replica).values()
        )

    def migrate_row(key: Any) -> None:
        if table.rows.get(key) is None:
            return
        try:
            result = migrate(key, value := table.get(key))
            if result is not None and result is not value:
                raise TypeError(
                    "it returned a value, which would be lost: change the record in place, or assign the row of the table"
                )
        except Exception as error:
            error.add_note(f"in the row {table.name_of(key)}")
            raise

    for keys, _ in table.rows.copy().spans():
        for key in keys:
            transaction.run(migrate_row, (key,), is_last=False)
            yield 1
    # Each row may have added a job or a timer. Even freeing so many functions would take too long for one step.
    effects = deque(transaction.effects.values())
    transaction.effects.clear()
    while effects:
        effects.popleft()()
        yield 1
    while transaction.undo:
        transaction.undo.pop()
        yield 1
