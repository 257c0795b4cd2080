"""State machines of a counter and a set."""

from ...raft.session.sorted_keys import SortedKeys
from ...schema.value_forms import Form
from ...state.machine.steps import Steps, collect, in_steps
from ...state.methods.method import command, query
from ..declaring.replicated import Replicated
from ..store.containers.pages import page_of


class Counter(Replicated):
    """A replicated integer."""

    __totora_builtin__ = True

    value: int

    @command
    def add(self, count: int = 1) -> int:
        """Add `count` to the value. Returns the new value."""
        self.value += count
        return self.value

    @query
    def get(self) -> int:
        """Return the current value."""
        return self.value


class Members(Replicated):
    """A set whose elements are bytes, in the order in which they were added. `totora.objects.Set` converts them to and from a
    type.
    """

    __totora_builtin__ = True

    value_form = Form(0)
    """Internal: the encoded forms that the elements can have, or 0 if they are not known."""

    members: dict[bytes, None]

    def prepare(self) -> None:
        self._sorted = SortedKeys(self.members)

    @command
    def add(self, member: bytes) -> bool:
        """Add an element. Returns whether it is new."""
        if member in self.members:
            return False
        self.members[member] = None
        self._sorted.add(member)
        return True

    @command
    def remove(self, member: bytes) -> bool:
        """Remove an element. Returns whether it was in the set."""
        if member not in self.members:
            return False
        del self.members[member]
        self._sorted.remove(member)
        return True

    @query
    def has(self, member: bytes) -> bool:
        """Whether the set contains the element."""
        return member in self.members

    @query
    def size(self) -> int:
        """Return the number of elements."""
        return len(self.members)

    @query
    @in_steps
    def all(self) -> Steps[list[bytes]]:
        """Return all elements, the oldest first."""
        return collect(self.members)

    @query
    def page(self, after: bytes = b"") -> tuple[bytes, ...]:
        """Return the next elements in the order of their bytes, so that `after` is valid even if it was removed.

        after: the last element of the previous page; empty: begin with the first.
        """
        return tuple(page_of(self._sorted.after(after), len))
