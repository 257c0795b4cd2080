"""A program is forked only where that cannot change what a test shows."""

import os

import pytest

from tests.machinery.programs import NewInterpreters, Program


@pytest.mark.parametrize(
    ("command", "is_forked"),
    [
        ("status --nodes=1=host:7000", True),
        ("serve --id 1", False),
        ("state --objects=shop:service", False),
        ("lock name -- true", False),
        ("demo", False),
    ],
)
def test_costly_test_forks_a_repeated_command_unless_its_start_matters(monkeypatch, command, is_forked):
    monkeypatch.setenv("LARGE", "1")
    words = ["-m", "support.long_timeouts", "totora", *command.split()]
    interpreters = NewInterpreters()
    interpreters.begin_test(is_marked=True)
    assert all(interpreters.is_needed(words) for _ in range(2))
    interpreters.begin_test(is_marked=True)
    assert interpreters.is_needed(words) != is_forked
    assert interpreters.is_needed([*words, "--timeout=5"])


@pytest.mark.slow
def test_variable_that_a_test_has_set_reaches_the_interpreter(monkeypatch):
    for path in "/first", "/second":
        monkeypatch.setenv("PYTHONPATH", path)
        with Program(["-c", "import sys; print(*sys.path)"], os.environ) as program:
            assert path in program.communicate()[0].decode().split()
