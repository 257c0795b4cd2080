"""The stages of the `Executor`, one class each. A field that is valid in only one stage is only in its class.

The leader's state is the applied state plus the effects of all calls that the leader has executed since. The stages say
whether there is such a state, and whether it has effects that are not appended yet:

    NoState -> CatchingUp -> begin -> Ready -> execute -> Executing -> finish -> Ready
    any stage -> `Executor._drop_state` -> NoState
"""

from collections import deque
from typing import ClassVar, Final

from msgspec import Struct

from ....state.execution.work import Work
from ....types import LogIndex
from ...effects.recorder import Recorder
from .appender import Basis

RENEW_CALLS: Final = 16_384
RENEW_BYTES: Final = 16 << 20
"""The size of the changes after which the leader renews the private copy of the state on which it runs commands.

The copy is also renewed after `RENEW_CALLS` calls, but in both cases only once all its changes are applied. That frees
the memory that only the old copy holds.
"""

Origin = tuple[Basis, int]
"""The term, version and feature level, and the number of restores of this node.

The leader's private copy of the state is valid only while all stay the same.
"""


class NoState(Struct):
    """The stage in which the executor has no private copy of the state to execute commands on.

    This node does not lead, has had nothing to execute, or has just dropped that copy.
    """

    origin: ClassVar[None] = None
    group: ClassVar[tuple[()]] = ()


class CatchingUp(Struct):
    """The stage in which calls wait until the log is applied up to `last_index`, so that they see all earlier
    effects.
    """

    group: ClassVar[tuple[()]] = ()
    origin: Origin
    last_index: LogIndex

    def begin(self, recorder: Recorder) -> Ready:
        return Ready(self.origin, recorder, call_count=0)


class Ready(Struct):
    """The stage in which the leader has a private copy of the state, and is between two groups of calls.

    All changes to that copy are in the log already, or have been passed to the `Appender`.

    call_count: the number of calls that were chosen for this state.
    """

    group: ClassVar[tuple[()]] = ()
    origin: Origin
    recorder: Recorder
    call_count: int

    def execute(self, group: deque[Work]) -> Executing:
        call_count = self.call_count
        for work in group:
            call_count += work.rest.count
        return Executing(self.origin, self.recorder, call_count, group)

    def is_too_large(self, limit_bytes: int) -> bool:
        """Whether the state has had so many calls or effects that it should be replaced to free memory."""
        return self.call_count >= RENEW_CALLS or self.recorder.state.size_bytes >= limit_bytes


class Executing(Struct):
    """The stage in which one `Job` after the other executes the calls of a group.

    group: the chosen proposals, client by client. Each leaves it when all its calls have gone to the `Appender`, or
        when the time slice of its client is over. It is never empty.
    is_short: the latest job ran on the event loop.
    """

    origin: Origin
    recorder: Recorder
    call_count: int
    group: deque[Work]
    is_short: bool = False

    def take_first_client(self) -> list[Work]:
        """Remove and return the proposals of the first client in the group.

        Their calls are subtracted from `call_count`, because they are counted when they are chosen again.
        """
        client = self.group[0].client
        works: list[Work] = []
        while self.group and self.group[0].client == client:
            work = self.group.popleft()
            self.call_count -= work.rest.count
            works.append(work)
        return works

    def finish(self) -> Ready:
        return Ready(self.origin, self.recorder, self.call_count)


type Stage = NoState | CatchingUp | Ready | Executing
