"""`ShortCommands`: the commands that the leader executes on its event loop, which saves two changes of thread."""

from typing import Final

from ...effects.recorder import Role, roles_of
from ...objects import Objects
from ..user_code.short_code import is_short


class ShortCommands:
    """Tells which commands are short enough for the event loop. It analyzes the code of each at its first call."""

    def __init__(self, objects: Objects) -> None:
        roles = roles_of(objects.program)
        self._unread: Final = {
            name: kind for kind in objects.command_types if roles[name := kind.message.__name__] is Role.USER
        }
        # Calls with these roles are short, because the leader only appends them. Timers, calls with an idempotency key
        # and imports are not included, because they may run any code.
        self._short: Final = {name for name, role in roles.items() if role in (Role.JOB, Role.OTHER)}

    def include(self, names: set[str]) -> bool:
        """Whether all these commands are quick enough to run on the event loop."""
        for name in self._unread.keys() & names:
            if is_short(self._unread.pop(name)):
                self._short.add(name)
        return names <= self._short

    def took_long(self, name: str) -> None:
        """Give a thread to the next calls of a command that was slow, even if its code looked short."""
        self._short.discard(name)
