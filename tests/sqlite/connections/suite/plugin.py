"""The pytest plugin of a process that runs SQLAlchemy's suite for dialects: its cluster, and what it leaves out."""

import re
from contextlib import ExitStack
from pathlib import Path

import pytest
from sqlalchemy.dialects import registry
from sqlalchemy.testing import exclusions
from sqlalchemy.testing.requirements import SuiteRequirements

from tests.sqlite.connections.local.hosts import running_host
from totora.sqlite import default

# The suite chooses the kind of engine by the URL.
registry.register("sqlite.totora_async", "totora.sqlite.connections.dialect", "AsyncDialect")

HOST = pytest.StashKey()

SUPPORTED = """
    autocommit check_constraint_reflection computed_columns computed_columns_reflect_persisted computed_columns_stored
    computed_columns_virtual create_table_as ctes date_historic datetime_historic datetime_literals dbapi_lastrowid
    expression_server_defaults foreign_key_constraint_name_reflection foreign_key_constraint_option_reflection_ondelete
    foreign_key_constraint_option_reflection_onupdate index_ddl_if_exists indexes_with_expressions infinity_floats
    inline_check_constraint_reflection isolation_level json_type legacy_unconditional_json_extract reflects_pk_names
    reflect_table_options
    savepoints server_defaults skip_autocommit_rollback supports_bitwise_and supports_bitwise_not supports_bitwise_or
    supports_bitwise_shift table_ddl_if_exists tuple_in unicode_ddl update_from views window_functions
"""
"""Optional parts of the suite, which it runs only on request."""

UNSUPPORTED = {
    "implicitly_named_constraints": "SQLite does not name constraints by itself.",
    "parens_in_union_contained_select_w_limit_offset parens_in_union_contained_select_wo_limit_offset": (
        "SQLite has no such syntax."
    ),
    "schemas": "A cluster has one database, so ATTACH is refused.",
    "temporary_tables temp_table_reflection": "Temporary tables are refused, because a restart loses them.",
    "regexp_match": "SQLAlchemy implements REGEXP with a Python function, which the nodes lack.",
}
"""Requirements of the suite, with the reason why they are not met."""

EXCLUDED = {
    r"Extra.*::test_check_constraint_\w+\[True|ReflectionTest.*::test_metadata\[.*-True\]": (
        "These use a second schema without asking for the requirement."
    ),
    r"::test_conn_option$|::test_ss_cursor_status\[(for_update_expr|global_(expr|string|text)|(stmt|text_ss)_option)\]": (
        "These recognize a server-side cursor only for the drivers that SQLAlchemy includes."
    ),
}
"""Patterns for single tests, which must fail."""


class Requirements(SuiteRequirements):
    """Those of the tables above."""


for name in SUPPORTED.split():
    assert hasattr(SuiteRequirements, name), name
    setattr(Requirements, name, property(lambda _: exclusions.open()))
for names, reason in UNSUPPORTED.items():
    for name in names.split():
        assert hasattr(SuiteRequirements, name), name
        setattr(Requirements, name, property(lambda _, reason=reason: exclusions.closed(reason)))


@pytest.hookimpl(tryfirst=True)
def pytest_configure(config):
    stack = ExitStack()
    if any("read=local" in each for each in config.invocation_params.args):
        host = config.stash[HOST] = stack.enter_context(running_host(Path.cwd()))
        default.database = host.database
    else:
        stack.enter_context(default.service.testing())
    config.add_cleanup(stack.close)


def pytest_terminal_summary(terminalreporter, config):
    if HOST in config.stash:
        terminalreporter.write_line(f"{len(config.stash[HOST].local)} local reads")


@pytest.hookimpl(trylast=True)
def pytest_collection_modifyitems(items):
    for item in items:
        for pattern, reason in EXCLUDED.items():
            if re.search(pattern, item.nodeid):
                item.add_marker(pytest.mark.xfail(reason=reason, strict=True))
