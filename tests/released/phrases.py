"""The phrases by which code and scripts up to 0.11.0 decide, and a pytest plugin that changes them."""

from importlib.machinery import SourceFileLoader
from pathlib import Path
from typing import NamedTuple

import pytest

from support.source import source_path


class Phrase(NamedTuple):
    """words: as they stand in `file`. pattern: what a release looks for, if that is more. count: of the sentences."""

    reason: str
    file: str
    words: str
    pattern: str = ""
    count: int = 1


OF_NODES = (
    Phrase("not_a_voter", "raft/core/transfer.py", "is no voter", "is no voter$"),
    Phrase("stays_a_learner", "raft/core/membership.py", "it stays a", "stays a learner", count=2),
    Phrase("no_later_version", "raft/session/explain.py", "all members know", "^all members know version"),
    Phrase("statement_timeout", "state/apply/parked.py", "command_timeout_s"),
    Phrase("other_cluster", "raft/wire/handshake.py", "belongs to cluster"),
    Phrase("other_entry_type", "raft/wire/handshake.py", "another entry type", count=2),
    Phrase(
        "empty_member",
        "raft/wire/handshake.py",
        "is a member already",
        "^node 1 has an empty data directory, but is a member already",
    ),
    Phrase("waits_to_be_added", "raft/wire/handshake.py", "waits to be", "^node 1 waits to be added"),
    Phrase("waits_to_be_added", "raft/session/explain.py", "waits to be", "^node 1 waits to be added"),
    Phrase("no_leader", "raft/session/explain.py", "no leader", count=2),
    Phrase("no_majority", "raft/session/differences.py", "no majority agrees"),
    Phrase("finished_call", "raft/node/health/delays.py", " took ", "^node 1 took "),
    Phrase("busy", "facade/node.py", "it reads and checks its data"),
    Phrase("busy", "monitoring/health.py", "entries are not executed yet"),
    Phrase("busy", "monitoring/health.py", "the state is being compared"),
    Phrase("restarting", "raft/node/health/program.py", "its command is being restarted"),
)
OF_COMMANDS = (
    Phrase("busy", "cli/support/stopping.py", " behind", "entry behind|entries behind", count=2),
    Phrase("busy", "cli/support/stopping.py", "its state is being compared"),
    Phrase("last_original", "cli/support/stopping.py", "last voter with the original rows"),
    Phrase("", "cli/commands/status.py", "do not stop"),
    Phrase("", "cli/sql/file_import.py", "with the checksum", " has 1 in .* with the checksum"),
)
# No other process searches for these.
WITHIN_A_PROCESS = (
    Phrase("", "sqlite/methods/repeating.py", "failed ("),
    Phrase("not_json", "schema/json_scalars.py", "is not JSON"),
    Phrase("other_stored_type", "schema/entry_types.py", "entries of another type"),
    Phrase("needs_restart", "raft/storage/segment.py", "start the node again"),
)

_reworded = set()


def pytest_load_initial_conftests():
    """With `-p tests.released.phrases`, each file is imported with its phrases in capital letters."""
    sources = {}
    for phrase in *OF_NODES, *OF_COMMANDS, *WITHIN_A_PROCESS:
        path = source_path(phrase.file)
        source = sources.get(path) or path.read_text()
        assert phrase.words in source, phrase
        sources[path] = source.replace(phrase.words, phrase.words.upper())
    get_code = SourceFileLoader.get_code

    def get_reworded_code(loader, name):
        if (path := Path(loader.path)) not in sources:
            return get_code(loader, name)
        _reworded.add(path)
        return compile(sources[path], path, "exec")

    SourceFileLoader.get_code = get_reworded_code


@pytest.fixture(autouse=True, scope="session")
def _all_are_reworded():
    """A file that was imported before this plugin would keep its phrases, and its test would show nothing."""
    yield
    assert _reworded == {source_path(each.file) for each in (*OF_NODES, *OF_COMMANDS, *WITHIN_A_PROCESS)}
