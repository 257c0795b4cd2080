"""A process differs from its ancestors, even if it has the ID of one."""

import os

from totora.raft.system import process_identity


def test_forked_process_with_the_id_of_an_ancestor_is_another_one(monkeypatch):
    monkeypatch.setattr(process_identity, "_forks", 0)
    ancestor = process_identity.this_process()
    process_identity._count_fork()
    assert ancestor == os.getpid() != process_identity.this_process()
