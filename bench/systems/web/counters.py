"""The state of totora's servers, written as the README teaches it."""

from totora import Service, Table, Transactional, command, query


class Counters(Transactional):
    counts: Table[str, int]

    @command
    def add(self, key: str) -> int:
        self.counts[key] = self.counts.get(key, 0) + 1
        return self.counts[key]

    @query
    def get(self, key: str) -> int:
        return self.counts.get(key, 0)


counters = Counters()
service = Service(counters)
