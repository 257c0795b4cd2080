"""`CallScope`: how code in a supervised thread learns that it was abandoned."""

from typing import Protocol


class CallScope(Protocol):
    """The context manager within which the thread of a `SupervisedCall` runs each part of its job.

    is_expired: the event loop sets this when it abandons the call. Each access to the state should then raise
        CallInterrupted.
    """

    is_expired: bool

    def __enter__(self) -> object: ...
    def __exit__(self, *_: object) -> None: ...


class PlainScope:
    """The scope for a state that totora does not guard. An abandoned job runs to its end, unless it has not begun."""

    is_expired = False

    def __enter__(self) -> None:
        pass

    def __exit__(self, *_: object) -> None:
        pass
