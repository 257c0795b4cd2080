"""Tests of the integer that contains both the version of the user's program and the version of totora's rules
that the log needs.
"""

import pytest

from tests.raft.core.changes import in_force, upgraded
from tests.raft.core.cluster import Cluster
from totora.errors import ConfigurationError
from totora.raft.core import events as ev
from totora.raft.core import versions
from totora.version_numbers import includes, joined, library_of, library_version, program_of

NEEDS_2 = library_version(2)


def test_program_and_rules_are_compared_separately() -> None:
    program, library = 3, NEEDS_2 | 2
    assert not includes(library, program)
    assert not includes(program, library)
    assert includes(joined(program, library), program)
    assert includes(joined(program, library), library)
    assert (program_of(library), library_of(library)) == (2, 2)


def elected_cluster(*rules: int) -> Cluster:
    c = Cluster(len(rules), machine_versions={1: 2, 2: 2, 3: 2}, rules=dict(enumerate(rules, start=1)))
    c.elect(1)
    c.advance(150)
    return c


def test_rules_become_mandatory_once_used_and_supported() -> None:
    """It is not enough that all members support the rules: until a state needs them, a member may return to an older release."""
    c = elected_cluster(2, 2, 1)
    c.step(1, ev.AgeRequested(b"", NEEDS_2))
    c.advance(300)
    assert in_force(c) == {2}
    c = elected_cluster(2, 2, 2)
    assert in_force(c) == {2}
    c.step(1, ev.AgeRequested(b"", NEEDS_2))
    c.advance(300)
    assert in_force(c) == {NEEDS_2 | 2}
    upgraded(c, 1, 2, 3, version=3)
    assert in_force(c) == {NEEDS_2 | 3}


def test_old_member_stops_on_unsupported_rules() -> None:
    c = elected_cluster(2, 2, 2)
    c.step(1, ev.AgeRequested(b"", NEEDS_2))
    c.advance(300)
    c.crash(3)
    c.rules[3] = 1
    c.restart(3)
    c.propose(1, b"x")
    with pytest.raises(ConfigurationError, match="a later totora than this node has: upgrade totora here"):
        c.advance(300)


def test_missing_version_is_reported() -> None:
    known = versions.known_here(2)
    versions.require_known(library_version(versions.RULES), known)
    with pytest.raises(ConfigurationError, match="upgrade totora"):
        versions.require_known(library_version(versions.RULES + 1) | 1, known)
    with pytest.raises(ConfigurationError, match=r"at version 3 .* knows version 2: start the newer program"):
        versions.require_known(3, known)
