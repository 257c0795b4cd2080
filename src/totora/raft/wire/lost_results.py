"""Adds the class `ResultLost` to the error of a command that has taken effect.

Only callers get these classes. Replicas of different releases compare their encoded errors, so those must not change.
"""

from typing import Final

from ...class_names import encoded_as
from ...errors import CommandFailed, ConfigurationError, RemoteError, ResultLost, ResultTooLarge


@encoded_as("totora.raft.wire.lost_results:CommandResultLost")
class CommandResultLost(ResultLost, CommandFailed):
    """A lost result of a state machine with `apply`. `error` says why it is lost."""


@encoded_as("totora.raft.wire.lost_results:LargeResultLost")
class LargeResultLost(ResultLost, ResultTooLarge):
    """A result that does not fit into a message."""


@encoded_as("totora.raft.wire.lost_results:MistypedResultLost")
class MistypedResultLost(ResultLost, ConfigurationError):
    """A result that does not have the declared type."""


@encoded_as("totora.raft.wire.lost_results:RemoteResultLost")
class RemoteResultLost(ResultLost, RemoteError):
    """A result that cannot be encoded, as a client reports it."""


@encoded_as("totora.raft.wire.lost_results:LocalResultLost")
class LocalResultLost(ResultLost, TypeError):
    """A result that cannot be encoded, as a node reports it to its own process."""


_SUBCLASSES: Final[dict[type, type[ResultLost]]] = {
    CommandFailed: CommandResultLost,
    ResultTooLarge: LargeResultLost,
    ConfigurationError: MistypedResultLost,
    RemoteError: RemoteResultLost,
    TypeError: LocalResultLost,
}


def as_lost(error: Exception) -> ResultLost:
    """Return a copy of an error that is also a `ResultLost`. The node may still have to encode the original."""
    kind = _SUBCLASSES[type(error)]
    lost = kind.__new__(kind, *error.args)
    vars(lost).update(vars(error))
    lost.__cause__ = error.__cause__
    return lost
