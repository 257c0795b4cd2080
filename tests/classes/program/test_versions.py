"""Tests of the versions that a program declares, and of their effect on the entry type (docs/design/rules.md)."""

from __future__ import annotations

from typing import ClassVar

import msgspec
import pytest

from totora import ConfigurationError, Replicated, Since, VersionTooNew, command
from totora.classes.objects import Objects
from totora.objects import Dict, Locks
from totora.ports import VersionedMachine
from totora.raft.wire.entries import EntryCodec
from totora.state.machine.signature import signature_of


class Deposit(msgspec.Struct, tag=True):
    cents: int


class Withdraw(msgspec.Struct, tag=True):
    since: ClassVar[int] = 2
    cents: int


class Close(msgspec.Struct, tag=True):
    changed: ClassVar[int] = 3
    since: int


class OldBank:
    def apply(self, command: Deposit | Close) -> None: ...

    def query(self, query: str) -> None: ...


class Bank(OldBank):
    def apply(self, command: Deposit | Withdraw | Close) -> None: ...


def codec(machine: object) -> EntryCodec[object]:
    signature = signature_of(machine)
    return EntryCodec(signature.command, signature.since)


def test_command_types_declare_versions() -> None:
    """A field named `since` has no effect."""
    signature = signature_of(Bank)
    assert (signature.version, signature.since) == (3, {Withdraw: 2})
    assert (signature_of(OldBank).version, signature_of(OldBank).since) == (3, {})


def test_programs_of_two_versions_have_one_fingerprint() -> None:
    assert codec(Bank).fingerprint == codec(OldBank).fingerprint
    assert codec(Bank).fingerprint != EntryCodec(signature_of(Bank).command).fingerprint


def test_new_command_is_invalid_before_activation() -> None:
    entries = codec(Bank)
    with pytest.raises(VersionTooNew, match="of version 2 of the state machine") as raised:
        entries.encode(Withdraw(5))
    assert raised.value.version == 2
    entries.in_force(2)
    encoded = entries.encode(Withdraw(5))
    assert entries.of_version(2).decode(encoded) == Withdraw(5)
    with pytest.raises(ValueError, match="Withdraw"):
        entries.of_version(1).decode(encoded)
    assert entries.of_version(1).decode(entries.encode(Deposit(5))) == Deposit(5)


def test_program_begins_with_version_1() -> None:
    class Late(Replicated):
        @command(since=2)
        def add(self) -> None: ...

    signature = Objects([Late()]).signature
    with pytest.raises(ConfigurationError, match="leave since= out for the first ones"):
        EntryCodec(signature.command, signature.since)


class Shop(Replicated):
    stock: dict[str, int]

    @command
    def add(self, sku: str) -> None:
        self.stock[sku] = self.program_version


def test_objects_can_be_added_in_later_version() -> None:
    """This includes the leases that a lock needs. A program without these objects accepts snapshots of a program with them."""
    shop = Shop()
    old, new = Objects([shop]), Objects([Shop(), Since(2, Dict(int, "prices"), Locks("locks"))])
    assert codec(new).fingerprint == codec(old).fingerprint
    assert (old.signature.version, new.signature.version) == (1, 2)
    new.use_version(1)
    new.apply(Shop.add.messages["Shop.add"]("pear"))
    old.restore(new.snapshot())
    assert shop.stock == {"pear": 1}
    new.use_version(2)
    with pytest.raises(ConfigurationError, match="add it to objects="):
        old.restore(new.snapshot())


def test_standalone_object_uses_latest_version() -> None:
    class Both(Replicated):
        @command(changed=4)
        def which(self) -> int:
            return self.program_version

    both = Both()
    assert both.which.direct() == 4
    assert isinstance(Objects([both]), VersionedMachine)
    both.use_version(3)
    assert both.which.direct() == 3
