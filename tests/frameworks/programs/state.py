"""The declaration for all applications. `visit` loses updates unless the lock works."""

from totora import Replicated, Service, Settings, command, query
from totora.objects import Locks


class Visits(Replicated):
    count: int

    @command
    def set(self, count: int) -> int:
        self.count = count
        return count

    @query
    def get(self) -> int:
        return self.count


visits, locks = Visits(), Locks()
service = Service(visits, locks, settings=Settings(request_timeout_s=60))


def visit():
    with locks.lock("visits", ttl_s=60):
        return visits.set.wait(visits.get.wait() + 1)


async def visit_async():
    async with locks.lock("visits", ttl_s=60):
        return await visits.set(await visits.get() + 1)
