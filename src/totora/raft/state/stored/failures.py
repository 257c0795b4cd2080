"""Tells the failures of a machine's storage from the errors of its commands, if the machine does not (`stored.JudgesErrors`)."""

from __future__ import annotations

from typing import Final

_OF_DRIVERS: Final = frozenset(("DatabaseError", "InterfaceError"))
_OF_THE_DATA: Final = frozenset(("IntegrityError", "DataError"))
"""Names of the classes that PEP 249 prescribes for all database drivers."""


def may_be_of_storage(error: Exception) -> bool:
    """In doubt the node stops, because that can be corrected, whereas a wrong result may go unnoticed."""
    names = {kind.__name__ for kind in type(error).__mro__}
    is_of_driver = not names.isdisjoint(_OF_DRIVERS) and names.isdisjoint(_OF_THE_DATA)
    return is_of_driver or isinstance(error, OSError)
