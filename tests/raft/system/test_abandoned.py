"""Nodes that start in several threads at the same time release abandoned resources only once."""

import pytest

from totora.raft.system import real


def test_concurrent_release_is_safe(monkeypatch: pytest.MonkeyPatch) -> None:
    """While one thread looks at an entry, another one removes it."""
    held: list[object] = []

    class Released:
        @property
        def is_released(self) -> bool:
            held.clear()
            return True

    held += Released(), Released()
    monkeypatch.setattr(real, "_held", held)
    real.release_abandoned()
    assert not held
