"""Runs transactional objects as a node does, without a cluster."""

import types

from totora import Table, Transactional, command, query
from totora.classes.caller.execution import marked
from totora.classes.snapshots.capture import Capture
from totora.machines import Objects
from totora.raft.core.batch import Batch, Kind
from totora.rules import RULES
from totora.state.machine.moment import Moment


class Machine:
    """The state machine of some objects. `call` executes a command or a query in the way of the applier."""

    def __init__(self, *objects, rules=RULES):
        self.objects, self.rules, self.index = Objects(objects), rules, 0

    def entry(self):
        self.index += 1
        batch = Batch.build(
            Kind.ENTRIES, 1, self.index, 1, b"", leader_time_ns=self.index * 10**9, rules=self.rules
        )
        return marked(self.rules, Moment(batch, self.index * 10**9))

    def call(self, method, *args):
        message = method._method.messages[f"{method._owner.__totora__.name}.{method.__name__}"](*args)
        if not method._method.changes:
            with marked(self.rules):
                return self.objects.query(message)
        with self.entry():
            return self.objects.apply(message)

    def migrate(self, before, now):
        with self.entry():
            self.objects.migrate(before, now)

    def parts(self):
        return list(self.objects.snapshot())

    def restore(self, other):
        with marked():
            self.objects.restore(iter(other.parts()))
        return self

    def checksums(self):
        """As a checkpoint computes them, from the changed rows."""
        return nonzero(self.objects.capture().verify_all().checksums)

    def all_checksums(self):
        """The same from all rows."""
        capture = self.objects.capture()
        parts = [part for part in capture.parts() if part not in capture._head]
        return nonzero(Capture(self.objects.objects).verify_all(parts).checksums)


def nonzero(checksums):
    return {name: checksum for name, checksum in checksums.items() if checksum}


def holder(base=Transactional, members=None, keywords=None, **hints):
    """An object with these attributes, whose command `change` and query `ask` call `holder.body` with it."""

    def change(self) -> None:
        type(self).body(self)

    def ask(self):
        return type(self).body(self)

    def fill(scope):
        scope.update(
            members or {}, __annotations__=hints, change=command(change), ask=query(ask), __module__=__name__
        )

    return types.new_class("Holder", (base,), keywords or {}, fill)()


class Running(Machine):
    """A machine with one `holder`, which runs functions as its command or query."""

    def __init__(self, replica, *others, rules=RULES):
        super().__init__(replica, *others, rules=rules)
        self.replica = replica

    def change(self, body):
        type(self.replica).body = body
        return self.call(self.replica.change)

    def ask(self, body):
        type(self.replica).body = body
        return self.call(self.replica.ask)


def with_table(key, value, rows=()):
    machine = Running(holder(rows=Table[key, value]))
    machine.change(lambda self: self.rows.update(rows))
    return machine
