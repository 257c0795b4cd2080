"""The same as `counters`, in a plain class, to show what transactions cost."""

from totora import Replicated, Service, command, query


class Counters(Replicated):
    counts: dict[str, int]

    @command
    def add(self, key: str) -> int:
        self.counts[key] = self.counts.get(key, 0) + 1
        return self.counts[key]

    @query
    def get(self, key: str) -> int:
        return self.counts.get(key, 0)


counters = Counters()
service = Service(counters)
