"""Tests that another Python or SQLite counts as an edit: a replay gives the acknowledged values, or is refused."""

import json
import pickle
import sqlite3
from dataclasses import replace

import pytest

from totora import ReplayMismatch, SqliteMachine
from totora.sim import Cluster
from totora.state.fingerprint import environment
from totora.state.replica.evidence import checksum_writer

pytestmark = pytest.mark.slow

COMMANDS = 3


@pytest.fixture(autouse=True)
def frequent_checksums(monkeypatch):
    monkeypatch.setattr(checksum_writer, "UNWRITTEN_MAX", COMMANDS)


def rounded(amount, *, is_new):
    """Stands for a function such as `sum`, which gives the same integers, but other floats in a later version."""
    return amount + 0.25 if is_new and isinstance(amount, float) else amount


def python_is_new():
    return environment.python_minor() > 11


class WithoutSnapshots:
    total = 0

    def apply(self, amount: int | float) -> int | float:
        self.total += rounded(amount, is_new=python_is_new())
        return self.total

    def query(self, _: None) -> int | float:
        return self.total


class WithSnapshots(WithoutSnapshots):
    def snapshot(self):
        yield json.dumps(self.total).encode()

    def restore(self, parts):
        self.total = json.loads(b"".join(parts))


class WithPickles(WithoutSnapshots):
    """Its snapshots have other bytes with the new Python, whose `pickle` has another default protocol."""

    def snapshot(self):
        yield pickle.dumps(self.total, 5 if python_is_new() else 4)

    def restore(self, parts):
        self.total = pickle.loads(b"".join(parts))  # noqa: S301 - the test has written it


class InSqlite(SqliteMachine):
    tables = "CREATE TABLE amounts (amount)"

    def apply(self, amount: int | float) -> int | float:
        is_new = python_is_new() or sqlite3.sqlite_version == "3.99.0"
        self.db.execute("INSERT INTO amounts VALUES (?)", (rounded(amount, is_new=is_new),))
        return self.query(None)

    def query(self, _: None) -> int | float:
        return self.db.execute("SELECT sum(amount) FROM amounts").fetchone()[0]


CHANGES = {
    "Python": (WithoutSnapshots, WithSnapshots, WithPickles, InSqlite),
    "an unknown Python": (WithoutSnapshots, WithSnapshots, WithPickles, InSqlite),
    "SQLite": (InSqlite,),
}
CASES = [(change, machine) for change, machines in CHANGES.items() for machine in machines]
CAUSES = {
    "Python": "ran with Python 3.11, and this is Python 3.15",
    "an unknown Python": "may have run with another Python",
    "SQLite": "ran with another SQLite",
}


def cluster_of(size, machine):
    """Return a cluster without the simulator's own comparison of results, which would end the run before the node does."""
    cluster = Cluster(size)
    cluster.world.machine = machine
    return cluster


def upgrade(cluster, change, monkeypatch, *, amount, stop):
    """Acknowledge commands before and after a checkpoint, and stop all nodes for the change. Returns the last result."""
    monkeypatch.setattr(environment, "python_minor", lambda: 11)
    with_versions = environment._with_versions
    if change == "an unknown Python":
        # Releases before 0.19.0 have stored a fingerprint without any versions.
        monkeypatch.setattr(environment, "_with_versions", lambda source, _: source)
    cluster.start().apply(amount)
    cluster.advance(10)
    # After so many commands, the leader logs the checksums of their results before the next checkpoint is due.
    for _ in range(COMMANDS):
        acknowledged = cluster.apply(amount)
    stop(cluster.advance(1), *cluster.ids)
    monkeypatch.setattr(environment, "_with_versions", with_versions)
    if change == "SQLite":
        monkeypatch.setattr(sqlite3, "sqlite_version", "3.99.0")
    else:
        monkeypatch.setattr(environment, "python_minor", lambda: 15)
    return acknowledged


def lose_unsynced_data(cluster, *ids):
    cluster.lose_power(*ids, fate="lost")


stops = pytest.mark.parametrize("stop", [Cluster.stop, Cluster.kill, lose_unsynced_data])


@stops
@pytest.mark.parametrize("size", [1, 3])
@pytest.mark.parametrize(("change", "machine"), CASES)
def test_equal_results_are_served(change, machine, size, stop, monkeypatch):
    with cluster_of(size, machine) as cluster:
        acknowledged = upgrade(cluster, change, monkeypatch, amount=2, stop=stop)
        if stop is not Cluster.stop and machine is not WithoutSnapshots and change != "an unknown Python":
            # Equal results do not show that the state is equal, so a replay after a crash needs this declaration.
            cluster.world.settings = replace(cluster.world.settings, mixed_versions=True)
        cluster.start().advance(10)
        assert [cluster.query(None, at=id) for id in cluster.ids] == [acknowledged] * size
        assert cluster.apply(1) == acknowledged + 1


@stops
@pytest.mark.parametrize(("change", "machine"), CASES)
def test_other_results_are_never_served(change, machine, stop, monkeypatch):
    with cluster_of(1, machine) as cluster:
        acknowledged = upgrade(cluster, change, monkeypatch, amount=0.5, stop=stop)
        try:
            outcome = cluster.start().query(None)
        except ReplayMismatch as error:
            outcome = str(error)
        assert outcome == acknowledged or CAUSES[change] in str(outcome)


@pytest.mark.parametrize("remedy", ["the former Python", "accept_replay"])
def test_each_remedy_ends_the_refusal(remedy, monkeypatch):
    with cluster_of(1, WithSnapshots) as cluster:
        acknowledged = upgrade(cluster, "Python", monkeypatch, amount=0.5, stop=Cluster.kill)
        with pytest.raises(ReplayMismatch) as refused:
            cluster.start().query(None)
        if remedy == "accept_replay":
            cluster.world.settings = replace(cluster.world.settings, accept_replay=refused.value.index)
            acknowledged += 0.25 * COMMANDS
        else:
            with monkeypatch.context() as patch:
                patch.setattr(environment, "python_minor", lambda: 11)
                cluster.start().query(None)
                cluster.stop(1)
        assert cluster.start().query(None) == acknowledged
