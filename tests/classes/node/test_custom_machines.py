"""A custom state machine in a program that also has replicated objects."""

from types import SimpleNamespace

import pytest

from totora import ConfigurationError, Replicated, Settings, command
from totora.raft.core.batch import Kind
from totora.raft.system.worker import ignore
from totora.raft.wire.entries import EntryCodec
from totora.state.apply.applier import Applier
from totora.state.apply.local_machine import LocalMachine
from totora.state.apply.progress import Surroundings
from totora.state.machine.signature import signature_of


class Bell(Replicated):
    @command
    def ring(self) -> None:
        pass


class RingsInRestore:
    def __init__(self):
        self.bell = Bell()

    def apply(self, command: int) -> None:
        pass

    def query(self, query: None) -> None:
        pass

    def snapshot(self):
        return iter([b"state"])

    def restore(self, parts):
        self.bell.ring()


def new_local():
    machine = RingsInRestore()
    return LocalMachine(machine, EntryCodec(int), signature_of(machine))


def test_restore_sends_no_request():
    """Each replica would send it again at each restore."""
    state = new_local().state
    pieces = [piece.data for piece in state.capture().pieces()]
    with pytest.raises(ConfigurationError, match="cannot send a request"):
        state.restore(iter(pieces))


def test_effects_of_objects_are_refused():
    """The machine can neither store them, nor get the same outcomes by executing their calls."""
    applier = Applier(new_local(), Surroundings(SimpleNamespace(log=None), None, ignore), Settings())
    applier.source.upcoming.append(SimpleNamespace(kind=Kind.EFFECTS, first_index=3))
    with pytest.raises(ConfigurationError, match="entry 3 has the effects of replicated objects"):
        applier._begin_batch(1)
