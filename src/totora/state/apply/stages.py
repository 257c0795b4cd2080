"""The stages of an applier. A field that is valid only in one stage belongs to that stage.

    BetweenBatches -> InSteps (version and time) -> InBatch <-> InSteps (a long command)
          ^                                            |
          '--------------------------------------------'

A stored machine has `InThread` in place of `InBatch`. `Lent` begins between two batches, and `Restoring` in any stage. Both
end between two batches.
"""

from collections.abc import Callable, Iterable, Iterator
from typing import Any, Final, Protocol

from msgspec import Struct

from ...raft.core.batch import Batch
from ...types import LogIndex
from ..machine.moment import Moment
from ..machine.steps import Steps


class Batches(Protocol):
    """A strategy with which the applier applies a batch of calls, such as `batches.ExecutedBatches`.

    entries: the entries of the current batch, or group of batches, that are not applied yet.
    last_index: the index of the last of them, or 0 if their number is checked only when they run out.
    """

    entries: Iterator[Any]
    last_index: LogIndex

    def begin(self, batch: Batch) -> None: ...

    def apply(self, entries: Iterable[Any], /) -> Steps[None] | None:
        """Apply entries until `Progress.until_ns`. Returns the remaining steps of an unfinished command, or None."""
        ...

    def end(self, first_index: LogIndex, outcomes: list[object], moment: Moment | None) -> None: ...


class BetweenBatches(Struct):
    """The stage of an applier in which the last batch has ended, and the next one has not begun."""


class InBatch(Struct):
    """The applier is between two commands of a batch, or of a group of batches with effects."""

    batches: Batches


class InThread(Struct):
    """The thread of a stored machine works on the next batches. Queries take their turn in that thread, or run beside it."""


class InSteps(Struct):
    """A command, or the preparation of a batch, has begun. The state is not consistent until its steps end.

    awaits_task: the last step was a `Task`, which still runs in a thread.
    """

    steps: Steps[None]
    then: BetweenBatches | InBatch
    awaits_task: bool = False


class Lent(Struct):
    """The stage in which the applier pauses, while the leader tries migrations on the state in another thread.

    on_replaced: called if a snapshot replaces the state meanwhile; see `Applier.lend`.
    """

    on_replaced: Callable[[], None]


class Restoring(Struct):
    """Another thread replaces the state.

    count: the snapshots that it has yet to restore.
    """

    count: int


type Stage = BetweenBatches | InBatch | InThread | InSteps | Lent | Restoring

BETWEEN_BATCHES: Final = BetweenBatches()

READABLE: Final = BetweenBatches, InBatch, InThread
"""The stages of an applier in which queries may run, because they cannot see a half-applied entry."""

SUSPENDED: Final = Lent, Restoring
"""The stages in which the event loop must not use the state machine at all."""
