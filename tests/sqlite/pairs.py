"""`Pair`: the open databases of a leader and a follower, without their nodes."""

import msgspec

from tests.sqlite.groups import run_group
from totora import SqliteMachine, command
from totora.raft.wire.recorded import decode_recorded
from totora.rules import RULES
from totora.state.stored.data import Commands, Run


class Scripted(SqliteMachine):
    tables = """
        CREATE TABLE plain (id INTEGER PRIMARY KEY, v); CREATE INDEX by_v ON plain (v);
        CREATE TABLE one (v UNIQUE); INSERT INTO one VALUES (1); INSERT INTO plain (v) VALUES ('needle');
        CREATE VIRTUAL TABLE docs USING fts5(title, body); CREATE VIRTUAL TABLE words USING fts5vocab(docs, row);
        CREATE VIRTUAL TABLE old USING fts4(body); CREATE VIRTUAL TABLE boxes USING rtree(id, low, high);
        INSERT INTO docs VALUES ('pears', 'ripe and sweet'), ('autumn', 'pears pears pears');
        INSERT INTO boxes VALUES (1, 1, 2);
    """

    @command
    def run(self, number: int) -> int | str | None:
        body = self.bodies[number]
        return body(self.db) if callable(body) else self.db.executescript(body) and None


class Pair:
    """A leader and a follower, without Raft."""

    def __init__(self, nodes):
        self.leader, self.follower = self.nodes = nodes
        self.now_ns = 0

    def attempt(self, *bodies):
        Scripted.bodies = bodies
        return run_group(self.leader, range(len(bodies)), Scripted, lambda: self.now_ns)

    def commit(self, *bodies):
        """Returns the result of each, or the text of its error."""
        entries = self.attempt(*bodies)
        for node in self.nodes:
            node.execute(Run([Commands(node.applied_index() + 1, entries)], RULES))
        assert list(self.leader.content()) == list(self.follower.content())
        records = map(decode_recorded, entries)
        return [each.raised.text if each.raised else msgspec.msgpack.decode(each.result) for each in records]
