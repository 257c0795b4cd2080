"""Fixtures for the tests of the benchmarks."""

import subprocess

import pytest

from bench.harness import rounds
from bench.harness.folders import ROOT
from bench.systems import libraries

SYSTEMS = ["totora", "etcd's raft", "hashicorp/raft"]
KEYS = 100


@pytest.fixture(autouse=True)
def stat_file(tmp_path_factory, monkeypatch):
    """Replace /proc/stat, so that the host of the tests cannot make a benchmark repeat a round."""
    path = tmp_path_factory.mktemp("proc") / "stat"
    path.write_text("cpu 0 0 0 0 0 0 0 0 0 0\n")
    monkeypatch.setattr(rounds, "STAT", path)
    return path


@pytest.fixture(scope="session")
def root_with_program(tmp_path_factory):
    """Build the current source for Go. That can take minutes, so its tests run only before a release."""
    root = tmp_path_factory.mktemp("peers")
    command = ["go", "build", "-buildvcs=false", "-o", root / "build/peers/go-raft-node", "."]
    subprocess.run(command, cwd=ROOT / "bench/systems/go", check=True)
    return root


@pytest.fixture(params=[0, 1], ids=["etcd", "hashicorp"])
def library(request, root_with_program, monkeypatch):
    monkeypatch.setattr(libraries, "ROOT", root_with_program)
    return libraries.go_libraries(KEYS)[request.param]
