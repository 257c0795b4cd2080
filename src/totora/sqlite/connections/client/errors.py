"""The reasons why a try to run a transaction has failed, and the errors of `sqlite3` that the program gets."""

from typing import Final

from ....class_names import encoded_as
from ....errors import NotAppended
from ....reasons import reason_of, with_reason
from ..statements import operational_error


@encoded_as("totora.sqlite.connections.transaction:_Lost")
class Lost(Exception):
    """The transaction has ended without an effect, for a transient reason, so it may be repeated. The text says why.

    has_vanished: whether a node was lost while it may have been executing the statement.
    """

    def __init__(self, why: object = "", has_vanished: bool = False) -> None:
        super().__init__(why)
        self.has_vanished: Final = has_vanished
        with_reason(self, reason_of(why))


@encoded_as("totora.sqlite.connections.transaction:_Differs")
class Differs(Lost):
    """While a transaction was being repeated, a statement got another result than the program has already seen."""


def locked(detail: str = "") -> Exception:
    return operational_error(f"database is locked{detail}", "SQLITE_BUSY")


def error_for(what: str, cause: object) -> Exception:
    """Make the sqlite3.OperationalError for a request that has had no effect.

    Programs retry only after "database is locked", so each transient cause is reported as that.
    """
    if isinstance(cause, NotAppended | Lost):
        return with_reason(locked(f": {what}: {cause}"), reason_of(cause))
    return with_reason(operational_error(f"{what}: {cause}"), reason_of(cause))


def without_effect(cause: object) -> Exception:
    return error_for("the transaction has had no effect", cause)


def statements_before(error: BaseException) -> int:
    """Return how many statements of the same round trip had succeeded before this error undid them."""
    return int(vars(error).get("totora_position", 0))
