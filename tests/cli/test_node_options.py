"""The options of a node, and their variables, become its settings."""

import click
import pytest
from click.testing import CliRunner

from totora import Settings
from totora.cli.support.node_options import NodeOptions, node_options


@pytest.mark.parametrize(
    ("words", "variable", "timeout_s"),
    [([], None, 7), ([], "90", 90), (["--migration-timeout", "0.5"], "90", 0.5)],
)
def test_migration_timeout_comes_from_flag_variable_or_program(words, variable, timeout_s):
    found = []

    @click.command()
    @node_options
    def command(**values):
        found.append(NodeOptions(**values).settings(Settings(migration_timeout_s=7)))

    CliRunner().invoke(command, words, env={"TOTORA_MIGRATION_TIMEOUT": variable}, catch_exceptions=False)
    assert found == [
        Settings(migration_timeout_s=timeout_s, marked_migration_timeout_s=variable and timeout_s)
    ]


@pytest.mark.parametrize(
    ("words", "variable", "in_program", "expected"),
    [
        ([], None, False, False),
        ([], "1", False, True),
        (["--mixed-versions"], None, False, True),
        ([], None, True, True),
    ],
)
def test_mixed_versions_come_from_flag_variable_or_program(words, variable, in_program, expected):
    found = []

    @click.command()
    @node_options
    def command(**values):
        found.append(NodeOptions(**values).settings(Settings(mixed_versions=in_program)).mixed_versions)

    CliRunner().invoke(command, words, env={"TOTORA_MIXED_VERSIONS": variable}, catch_exceptions=False)
    assert found == [expected]
