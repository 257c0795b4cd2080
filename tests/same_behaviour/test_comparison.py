"""The comparison notices a change that tests pass, and runs the old source only when it must."""

import shutil

import pytest

from tests.same_behaviour.__main__ import TRUST, main
from tests.same_behaviour.comparison import DIFFERENT, NOT_COMPARED, ROOT, SAME, compare
from totora.sim import Cluster

SCENARIO = "tests/same_behaviour/test_comparison.py::test_cluster_survives_the_loss_of_its_leader"
MOVED_TIMEOUT = "election_max_s: float = 2.0\n", "election_max_s: float = 2.001\n"


@pytest.fixture(autouse=True)
def temporary_files(monkeypatch, tmp_path_factory):
    """The pytest that a comparison starts keeps its temporary folders."""
    monkeypatch.setenv("TMPDIR", str(tmp_path_factory.mktemp("inner")))


def test_cluster_survives_the_loss_of_its_leader():
    """This is the scenario of the other tests."""
    with Cluster(3, seed=1) as cluster:
        cluster.start().propose("a")
        # The followers notice a partition only by their election timeout.
        former = cluster.leader()
        cluster.partition([former]).advance(5)
        cluster.kill(former)
        cluster.propose("b")
        assert cluster.values(cluster.leader()) == ["a", "b"]


@pytest.mark.slow
def test_moved_timeout_is_noticed_and_old_traces_are_reused(tmp_path, capsys):
    old, new = ROOT / "src", shutil.copytree(ROOT / "src", tmp_path / "src")
    assert compare(old, new, tmp_path, [SCENARIO]) == SAME
    assert "Running 1 of 1 scenarios with the old source" in capsys.readouterr().out
    assert compare(old, new, tmp_path, [SCENARIO]) == SAME
    assert "old source" not in capsys.readouterr().out

    config = new / "totora/config.py"
    config.write_text(config.read_text("utf-8").replace(*MOVED_TIMEOUT), "utf-8")
    assert compare(old, new, tmp_path, [SCENARIO]) == DIFFERENT
    printed = capsys.readouterr().out
    assert f"{SCENARIO}, line " in printed
    assert "Tests have failed" not in printed


@pytest.mark.slow
def test_selection_without_a_simulation_is_no_proof(tmp_path):
    selection = [f"{__file__}::test_default_scenarios_exist"]
    assert compare(ROOT / "src", ROOT / "src", tmp_path, selection) == NOT_COMPARED


@pytest.mark.slow
def test_installed_package_does_not_stand_in_for_a_missing_source(tmp_path):
    assert compare(tmp_path / "missing", ROOT / "src", tmp_path, [SCENARIO]) == NOT_COMPARED


def test_default_scenarios_exist():
    assert [path for path in TRUST if not (ROOT / path).exists()] == []


def test_unknown_commit_is_refused(capsys):
    with pytest.raises(SystemExit, match="2"):
        main(["no-such-commit"])
    assert "cannot read the source of no-such-commit" in capsys.readouterr().err
