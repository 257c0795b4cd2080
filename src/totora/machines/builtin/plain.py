"""State machines of a counter and a set."""

from __future__ import annotations

from ...wire.value_forms import Form
from ..replicated import Replicated, command, query

__all__ = ["Counter", "Members"]


class Counter(Replicated):
    """A replicated integer."""

    value: int

    @command
    def add(self, count: int = 1) -> int:
        """Add `count` to the value. Returns the new value."""
        self.value += count
        return self.value

    @query
    def get(self) -> int:
        """The current value."""
        return self.value


class Members(Replicated):
    """A set whose elements are bytes, in the order in which they were added. `totora.objects.Set` converts them to and from a
    type.
    """

    value_form = Form(0)
    """The encoded form of the elements, see `Form`; 0: unknown."""

    members: dict[bytes, None]

    @command
    def add(self, member: bytes) -> bool:
        """Add an element. Returns whether it is new."""
        if member in self.members:
            return False
        self.members[member] = None
        return True

    @command
    def remove(self, member: bytes) -> bool:
        """Remove an element. Returns whether it was in the set."""
        if member not in self.members:
            return False
        del self.members[member]
        return True

    @query
    def has(self, member: bytes) -> bool:
        """Whether the set contains the element."""
        return member in self.members

    @query
    def size(self) -> int:
        """The number of elements."""
        return len(self.members)

    @query
    def all(self) -> list[bytes]:
        """All elements, the oldest first."""
        return list(self.members)
