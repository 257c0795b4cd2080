"""`View`: tells whether a query in a thread has read one state, while commands continue (docs/appendix/design/execution.md)."""


class View:
    """The flags that the event loop shares with one execution of a query in a thread.

    is_pinned: the query uses a part of the state that has no earlier versions. So commands should wait for it.
    is_outdated: the state may have changed since the query began. The event loop sets this before the change.

    The two flags need no lock. Each thread sets its own before it acts, and the outcome is dropped if both are set.

    is_abandoned: nobody waits for the outcome any more.
    damage: an error of the query which shows that the state is damaged. It stops the node.
    """

    is_outdated = False
    is_abandoned = False
    damage: Exception | None = None

    def __init__(self, *, is_pinned: bool) -> None:
        self.is_pinned = is_pinned

    @property
    def is_consistent(self) -> bool:
        """Whether everything that the query has read belongs to one state."""
        return not (self.is_pinned and self.is_outdated)
