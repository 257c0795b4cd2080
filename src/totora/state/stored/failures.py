"""Tells the failures of a machine's storage from the errors of its commands, if its `is_storage_failure` is None."""

from typing import Final

from ...class_names import encoded_as
from ...errors import LocalFailure

_OF_DRIVERS: Final = frozenset(("DatabaseError", "InterfaceError"))
_OF_THE_DATA: Final = frozenset(("IntegrityError", "DataError"))
"""The names of the errors of PEP 249 that a command's own data causes, so that they are no failure of the storage."""


@encoded_as("totora.raft.state.stored.failures:UnrepeatableRecord")
class UnrepeatableRecord(LocalFailure):
    """A statement that a leader has recorded has another outcome here. Its transaction is undone, and the data is
    intact.

    is_older: the engine of this node is known to be older than that of the leader.
    outcome: what this node gets instead. It is empty if the node could not continue with that, even if an operator
        chose its data.
    """

    def __init__(self, why: str, *, is_older: bool = False, outcome: str = "") -> None:
        super().__init__(why)
        self.is_older, self.outcome = is_older, outcome

    @property
    def remedy(self) -> str:
        """The advice for the operator. An upgrade does not always help, because features may depend on the build."""
        if self.is_older:
            return "Upgrade its engine and restart it"
        return "Restart it with a build of its engine that has all features of the leader's"


@encoded_as("totora.raft.state.stored.failures:FileChanged")
class FileChanged(LocalFailure):
    """Another program has changed the file of a `SqliteMachine`. The node builds it again, and need not stop."""


def may_be_of_storage(error: Exception) -> bool:
    """Whether an error of a command may come from the storage, so that the node must stop.

    In doubt the node stops, because that can be corrected, whereas a wrong result may go unnoticed.
    """
    names = {kind.__name__ for kind in type(error).__mro__}
    is_of_driver = not names.isdisjoint(_OF_DRIVERS) and names.isdisjoint(_OF_THE_DATA)
    return is_of_driver or isinstance(error, OSError)
