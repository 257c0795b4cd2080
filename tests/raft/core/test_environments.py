"""The log names the Python and SQLite of each command, and its summary keeps those notes."""

import msgspec
import pytest

from totora.raft.core.batch import Batch, Kind, join_payloads
from totora.raft.core.configuration import Configuration, Member
from totora.raft.core.environments import (
    CHANGES_MAX,
    UNNAMED,
    Note,
    change_for,
    encode_configuration,
    note_in,
)
from totora.raft.core.summary import LogSummary
from totora.state.apply.checksum_entries import ChecksumEntry, checksum_entry_in

OLD, NEW = 15 << 32, 16 << 32
MEMBERS = Configuration((Member(1, "127.0.0.1", 7001),), frozenset({1}))
COMMAND = Kind.ENTRIES, b"command"


def batch_of(kind, payload, term=1, index=1):
    return Batch.build(kind, term, index, 1, join_payloads([payload]))


def note(*fields):
    return Kind.NOOP, Note(*fields).encode()


def summary_of(*terms):
    """Return the summary of a log. Each argument lists the kinds and payloads of the entries in one term."""
    summary = LogSummary(MEMBERS)
    entries = [(term, entry) for term, entries in enumerate(terms, 1) for entry in entries]
    for index, (term, (kind, payload)) in enumerate(entries, 1):
        summary.append(batch_of(kind, payload, term, index))
    return summary


def environments(summary, count):
    return [change_for(summary.environments, index).environment for index in range(1, count + 1)]


def test_note_lasts_until_the_next_one_or_the_end_of_its_term():
    empty = Kind.NOOP, b""
    summary = summary_of([note(OLD), COMMAND, empty, note(NEW), COMMAND], [empty, COMMAND])
    assert environments(summary, 7) == [OLD, OLD, OLD, NEW, NEW, UNNAMED, UNNAMED]


def test_takeover_applies_to_earlier_commands_until_it_is_truncated():
    summary = summary_of([note(OLD), COMMAND, COMMAND], [note(NEW), note(NEW, 3)])
    assert environments(summary, 5) == [OLD, OLD, NEW, NEW, NEW]
    summary.truncate_after(4)
    assert environments(summary, 4) == [OLD, OLD, OLD, NEW]


def test_notes_outlast_the_entries():
    summary = summary_of([note(OLD), COMMAND], [note(NEW), COMMAND])
    assert environments(LogSummary.decode(summary.upto(4).encode()), 4) == [OLD, OLD, NEW, NEW]


def test_only_a_limited_number_of_changes_is_kept():
    assert len(summary_of(*[[note(OLD)]] * 2 * CHANGES_MAX).environments) == 1
    assert len(summary_of(*[[note(OLD)], [note(NEW)]] * CHANGES_MAX).environments) == CHANGES_MAX


def test_first_configuration_carries_a_note_that_other_readers_ignore():
    payload = encode_configuration(MEMBERS, Note(OLD))
    assert Configuration.decode(payload) == MEMBERS
    assert environments(summary_of([(Kind.CONFIGURATION, payload), COMMAND]), 2) == [OLD, OLD]


@pytest.mark.parametrize(
    "payload", [b"", b"\xc1", ChecksumEntry(program=OLD).encode(100), msgspec.msgpack.encode({"engine": "3"})]
)
def test_other_entries_of_a_leader_are_no_notes(payload):
    assert note_in(batch_of(Kind.NOOP, payload)) is None


def test_note_is_no_checksum_entry():
    assert checksum_entry_in(batch_of(*note(OLD, 5))) is None
