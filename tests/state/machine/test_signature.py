"""Tests of the errors for classes that are no state machines."""

import pytest

from totora.errors import ConfigurationError
from totora.state.machine.signature import signature_of


class Asynchronous:
    async def apply(self, command: str) -> int:
        return len(command)

    def query(self, query: None) -> int:
        return 0


class Unasked:
    def apply(self, command: str) -> int:
        return len(command)


@pytest.mark.parametrize(
    ("kind", "why"),
    [
        (Asynchronous, r"^Asynchronous\.apply is asynchronous, but it runs synchronously: remove `async`$"),
        (Unasked, r"^Unasked is not a state machine: it has no query\(\)$"),
    ],
)
def test_class_that_cannot_execute_commands_is_refused(kind: type, why: str) -> None:
    for machine in (kind, kind()):
        with pytest.raises(ConfigurationError, match=why):
            signature_of(machine)
