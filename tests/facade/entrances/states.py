"""The kinds of state. To add one, put a function into STATES that makes its class for an annotation.

A machine returns a description of what has arrived, and the value itself for the way back.
"""

from totora import SqliteMachine, command, query


def in_memory(hint):
    class Echo:
        def apply(self, command: hint) -> tuple[str, hint]:
            return repr(command), command

        def query(self, query: hint) -> tuple[str, hint]:
            return repr(query), query

    return Echo


def stored(hint):
    class StoredEcho(in_memory(hint), SqliteMachine):
        pass

    return StoredEcho


def with_methods(hint):
    class MethodEcho(SqliteMachine):
        @command
        def write(self, value: hint) -> tuple[str, hint]:
            return repr(value), value

        @query
        def read(self, value: hint) -> tuple[str, hint]:
            return repr(value), value

    return MethodEcho


def has_methods(machine):
    return hasattr(machine, "write")


STATES = {"log": lambda hint: None, "memory": in_memory, "stored": stored, "methods": with_methods}
