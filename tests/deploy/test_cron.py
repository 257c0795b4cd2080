"""On a cluster with SQL, the commands for objects advise the recipe of the guide, and it works."""

import re
import shlex

import pytest

from support.ports import free_addresses
from support.waiting import HANG_S
from tests.cli.shell import started, totora
from tests.deploy.page import NEXT_PAGE
from totora.types import format_address

pytestmark = pytest.mark.slow


def test_advised_statement_succeeds_once_a_day(tmp_path):
    nodes = "--nodes", f"1={format_address(free_addresses(1)[1])}"
    options = *nodes, "--timeout", str(HANG_S)
    with started("run", "totora.sqlite.default:service", "--id", "1", *nodes, "--data", tmp_path / "data"):
        refusals = [totora("kv", "get", "x", *options)]
        refusals += [
            totora(*each.split(), *nodes, "--", "true") for each in ("once x --per 1d", "lock x", "elect x")
        ]
        ((table, command),) = {
            re.search(r"`(.*?)`.*`totora (.*) &&", each.failed()).groups() for each in refusals
        }
        assert table in NEXT_PAGE
        assert command.removeprefix("sql ").replace("report", "invoices") in NEXT_PAGE
        assert totora("sql", "--write", f"CREATE TABLE {table}", *options).code == 0
        # Midnight may let a second one succeed.
        first, *later = (totora(*shlex.split(command), *options) for _ in range(3))
        assert first.code == 0
        assert any(each.code and "UNIQUE" in each.err for each in later)
