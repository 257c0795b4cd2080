"""A program whose command ends the process."""

import os

from totora import Context, Service, Transactional, command, query


class Fatal(Transactional):
    count: int

    @command
    def end(self) -> None:
        os._exit(7)

    @command
    def end_soon(self) -> None:
        Context(self).after(0, self.end)
        Context(self).after(0, self.add)

    @command
    def add(self) -> None:
        self.count += 1

    @query
    def get(self) -> int:
        return self.count


service = Service(Fatal())
