"""The trial of a migration refuses to leave a foreign key without its table. `check-upgrade` judges as a leader does."""

from functools import partial

import pytest

from support.ports import free_addresses
from support.waiting import HANG_S
from tests.cli.shell import totora
from tests.machinery.marks import marked
from tests.sqlite.machines import machine_with
from totora import Node
from totora.rules import RULES
from totora.sim import Cluster

TABLES = """
    CREATE TABLE Users (id INTEGER PRIMARY KEY, name); CREATE TABLE outbox (user REFERENCES USERS);
    CREATE TABLE unused (note REFERENCES long_gone);
"""
WRONG_REBUILD = "ALTER TABLE users RENAME TO old; CREATE TABLE users (id INTEGER PRIMARY KEY); DROP TABLE old"
RIGHT_REBUILD = "CREATE TABLE new (id INTEGER PRIMARY KEY); DROP TABLE users; ALTER TABLE new RENAME TO users"
NEW_PAIR = "CREATE TABLE teams (id PRIMARY KEY); CREATE TABLE games (team REFERENCES teams)"
TRIALS = {
    "rename first": ({2: WRONG_REBUILD}, "outbox refers to the table old"),
    "rename last": ({2: RIGHT_REBUILD}, None),
    "dropped parent": ({2: "DROP TABLE users"}, "outbox refers to the table users"),
    "child of a pending migration": ({2: NEW_PAIR, 3: "DROP TABLE teams"}, "games refers to the table teams"),
    "misspelled parent": ({2: "ALTER TABLE outbox ADD sender REFERENCES user"}, "refers to the table user,"),
    "renamed parent": ({2: "ALTER TABLE users RENAME TO people"}, None),
    "both tables dropped": ({2: "DROP TABLE users; DROP TABLE outbox"}, None),
    "parent in the next script": ({2: "DROP TABLE users", 3: "CREATE TABLE users (id PRIMARY KEY)"}, None),
    "renamed child whose parent was always missing": ({2: "ALTER TABLE unused RENAME TO notes"}, None),
}
SERVICE = """
from totora import Service, SqliteMachine, command

class Club(SqliteMachine):
    tables = {tables!r}
    migrations = {migrations!r}

    {decorator}
    def {method}(self, name: str) -> None:
        self.db.execute("INSERT INTO users (name) VALUES (?)", (name,))
{query}
club = Club()
service = Service(machine=club)
"""


@pytest.mark.parametrize("name", marked(TRIALS, slow_from=2))
def test_trial_refuses_only_a_parent_that_the_migrations_leave_missing(name, start):
    migrations, refusal = TRIALS[name]
    machine = start(machine_with(TABLES, migrations))
    failure = machine.__totora_hooks__().try_version(max(migrations), RULES, lambda: False)
    assert failure is None if refusal is None else refusal in failure


@pytest.mark.slow
def test_new_cluster_and_its_replay_accept_a_migration_that_has_run_elsewhere():
    with Cluster(3, machine=machine_with(TABLES, {2: WRONG_REBUILD})) as cluster:
        cluster.start().apply("INSERT INTO users VALUES (1)")
        cluster.restart(2).settle()
        assert cluster.query("SELECT * FROM users", at=2) == [(1,)]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("script", "cause"),
    [
        ("CREATE UNIQUE INDEX names ON users (name)", "UNIQUE constraint failed"),
        ("ALTER TABLE users ADD age CHECK (age IS NOT NULL)", "CHECK constraint failed"),
        (WRONG_REBUILD, "outbox refers to the table old"),
        (RIGHT_REBUILD, None),
    ],
)
@pytest.mark.parametrize(
    ("decorator", "method"), [("@command", "join"), ("", "apply")], ids=["methods", "apply"]
)
def test_check_upgrade_reports_a_failed_migration_as_a_node_does(script, cause, decorator, method, tmp_path):
    query = "" if decorator else "    def query(self, _: None) -> None: ..."
    source = partial(SERVICE.format, tables=TABLES, decorator=decorator, method=method, query=query)
    former = {"__name__": __name__}
    exec(source(migrations={}), former)  # noqa: S102
    with Node(1, free_addresses(1), machine=former["club"], data_dir=tmp_path / "data") as node:
        for _ in range(2):
            if decorator:
                former["club"].join.using(timeout_s=HANG_S).wait("Ann")
            else:
                node.wait(node.apply, "Ann", timeout_s=HANG_S)
    (tmp_path / "club.py").write_text(source(migrations={2: script}))
    options = "--objects=club:service", "--data", tmp_path / "data"
    ended = totora("check-upgrade", *options, PYTHONPATH=str(tmp_path))
    said = " ".join((ended.out + ended.err).split())
    assert ended.code == (0 if cause is None else 1), said
    if cause is not None:
        assert "Club.migrations[2] has failed" in said
        assert cause in said
        assert "repair" not in said
        assert "cannot repeat" not in said
