"""A service in several releases, and a simulated cluster that leaves it to the nodes to detect differences."""

from dataclasses import replace

from totora import Replicated, command, query
from totora.classes.objects import Objects
from totora.sim import Cluster


def release(limit=10, *, is_exact=True, version=1):
    """A release that accepts up to `limit` seats. Without `is_exact`, its state allows no checkpoints."""

    class Bookings(Replicated):
        seats: list[int]
        extra: dict[str, int]
        skew = 0

        @command(changed=version)
        def book(self, seats: int) -> int:
            self.reserve.direct(seats)
            return sum(self.seats)

        @command
        def reserve(self, seats: int) -> None:
            if not is_exact:
                self.extra = Extra()
            if seats <= limit:
                self.seats.append(seats + self.skew)

        @query
        def all(self) -> list[int]:
            return self.seats

    return Bookings


class Extra(dict):
    """A snapshot restores this as a plain dictionary."""


class Service(Cluster):
    def __init__(self, size=3, **options):
        super().__init__(size, **options)
        self.objects = {}

    def deploy(self, kind, *ids, skew=0, **settings):
        """Start nodes. skew: a value of their host that gets into the state, although the program is the same."""
        self.world.settings = replace(self.world.settings, **settings)
        for id in ids or self.ids:
            self.objects[id] = kind()
            self.objects[id].skew = skew
            whole = Objects([self.objects[id]])
            self.world.machine = lambda whole=whole: whole
            whole.bind(self.start(id).host(id).running)
        return self

    def ask(self, id, method, *arguments):
        return self.call(lambda _: getattr(self.objects[id], method)(*arguments), at=id)

    def seats(self):
        return [self.ask(id, "all") for id in sorted(self.running)]

    def files(self, id, suffix):
        return [name for name in self.host(id).disk.list() if name.endswith(suffix)]

    def events(self, name):
        return [fields for _, _, event, fields in self.world.log if event == name]

    def lose_checkpoints(self, *ids):
        """Kill nodes as if their last checkpoints had not been finished."""
        for id in ids:
            self.kill(id).host(id).disk.fault = lambda *_: None
            for name in self.files(id, ".checkpoint"):
                self.host(id).disk.remove(name)
        return self
