"""A union admits only its members, and a value of it is not just the first one."""

from totora import Events, Replicated, command
from totora.objects import Dict, Queue


class Till(Replicated):
    paid = Events(int | str)

    @command
    def pay(self) -> None:
        self.paid.emit(b"")  # E: not a member


async def use(till: Till) -> int:
    await Dict(int | str).put("a", b"")  # E: not a member
    await Queue(int | str).put(b"")  # E: not a member
    return (await anext(till.paid.listen())).value  # E: it may be a text
