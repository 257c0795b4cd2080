"""Find the smallest part of a history that is not linearizable, to show the cause of the error.

The history of one key is weakened in steps, as long as no order of its operations explains the results:

- Operations that were called after the first impossible return are removed.
- Operations that returned before some moment are removed, if the rest is impossible for every value of the key at this moment.
- Of the remaining operations, reads and failed comparisons are removed, and writes become optional.

Each step only allows more results, so the remaining part is impossible in the complete history, too.
"""

from collections.abc import Callable, Hashable, Iterable, Sequence
from dataclasses import dataclass, replace
from typing import Final

from .linearizability import _ABSENT, Call, _call_of, _Search, _Undecided
from .operations import Operation

STEPS_MAX: Final = 50_000
"""The maximum number of search steps to check whether a simplified history still fails.

After it, that simplification is skipped, so the reported part may be larger than necessary.
"""

TRIALS_MAX: Final = 1_000

type _Calls = list[Call[Hashable]]

_SOMETHING_ELSE: Final[Hashable] = ("something else", "that no operation names")


@dataclass(slots=True, frozen=True)
class Part:
    """A part of a history that is not linearizable.

    operations: the operations, sorted by the times of their calls. No order explains their results.
    anything_before: whether this is true for every initial value of the key. Otherwise the key is initially absent.
    beside: the number of additional writes in this part that may or may not have taken effect.
    """

    operations: tuple[Operation, ...]
    anything_before: bool
    beside: int


def _weaker(call: Call[Hashable]) -> Sequence[Call[Hashable]]:
    """Weaken an operation whose result need not be explained: remove a read, and make a write optional."""
    if call.observes:
        return ()
    return (call if call.optional else replace(call, optional=True, expires=True),)


class _Reducer:
    def __init__(self) -> None:
        self.initial: Iterable[Hashable] = (_ABSENT,)
        self._trials = 0

    def contradicts(self, calls: _Calls) -> bool:
        """Whether these calls are certainly not linearizable. Returns False if the search takes too long."""
        self._trials += 1
        if self._trials > TRIALS_MAX:
            return False
        try:
            return _Search(self.initial, calls, steps_max=STEPS_MAX).run() is not None
        except _Undecided:
            return False

    def cut_what_was_before(self, calls: _Calls) -> tuple[_Calls, bool]:
        """Remove the operations that returned before the latest moment from which `calls` are still impossible.

        The state at this moment may be any, because the removed operations determine it. Operations that were in progress at this
        moment may already have taken effect. Returns the remaining calls, and whether any were removed.
        """
        if any(call.leaves is None and not call.observes for call in calls):
            # Nothing can be removed from a history with appends, because the state after an append depends on earlier
            # operations.
            return calls, False
        named = [state for call in calls for state in (call.needs, call.leaves) if state is not None]
        exact, self.initial = self.initial, dict.fromkeys((_ABSENT, _SOMETHING_ELSE, *(s for (s,) in named)))

        def since(moment: int) -> _Calls:
            kept = (
                call for call in calls if call.return_ns >= moment or (call.optional and not call.expires)
            )
            return [new for call in kept for new in (_weaker(call) if call.call_ns < moment else (call,))]

        # Binary search: `calls` are known to be impossible from every moment before `low`, but not from `high` on.
        moments = sorted({call.call_ns for call in calls})
        low, high = 0, len(moments)
        while low < high:
            middle = (low + high) // 2
            if self.contradicts(since(moments[middle])):
                low = middle + 1
            else:
                high = middle
        if low == 0:
            self.initial = exact
            return calls, False
        return since(moments[low - 1]), True

    def weaken(self, calls: _Calls, may: Callable[[Call[Hashable]], bool]) -> _Calls:
        """Remove reads and make writes optional, as long as the history stays non-linearizable.

        Only calls for which `may` is true are tried, first in large groups, then one by one.
        """
        size = sum(map(may, calls))
        while size:
            candidates = [call for call in calls if may(call)]
            for start in range(0, len(candidates), size):
                chosen = set(map(id, candidates[start : start + size]))
                tried = [new for call in calls for new in (_weaker(call) if id(call) in chosen else (call,))]
                if self.contradicts(tried):
                    calls = tried
            size //= 2
        return calls


def smallest_part(history: Iterable[Operation]) -> Part | None:
    """Reduce the history of one key to a small part that is still not linearizable.

    Returns None if the history is linearizable, or the search takes too long.
    """
    calls = [call for operation in history if (call := _call_of(operation)) is not None]
    calls.sort(key=lambda call: call.call_ns)
    try:
        found = _Search((_ABSENT,), calls).run()
    except _Undecided:
        return None
    if found is None:
        return None
    impossible, anything_before = found[0], False
    end_ns = impossible.return_ns
    calls = [
        new
        for call in calls
        if call.call_ns <= end_ns
        for new in ((call,) if call.return_ns <= end_ns else _weaker(call))
    ]
    reducer = _Reducer()
    # A value that no operation wrote is impossible in any order, so all other operations can be weakened at once.
    others = [new for call in calls for new in ((call,) if call is impossible else _weaker(call))]
    if reducer.contradicts(others):
        calls = others
    else:
        calls, anything_before = reducer.cut_what_was_before(calls)
        calls = reducer.weaken(calls, lambda call: call.observes)
        calls = reducer.weaken(calls, lambda call: not call.observes and not call.optional)
    firm = [call.label for call in calls if not call.optional]
    operations = tuple(label for label in firm if isinstance(label, Operation))
    return Part(operations, anything_before, len(calls) - len(firm))
