"""The workflows for GitHub. They cannot run here, so these tests read them."""

import re
from pathlib import Path

import yaml

WORKFLOWS = Path(__file__).parents[2] / ".github/workflows"

FIRST_FOR_NODE_24 = {
    "actions/checkout": 5,
    "actions/setup-python": 6,
    "actions/upload-artifact": 6,
    "actions/download-artifact": 7,
    "mamba-org/setup-micromamba": 3,
}
"""The first major version of each action that runs on Node 24. GitHub has removed Node 20."""


def jobs_of(name):
    return yaml.safe_load((WORKFLOWS / name).read_text("utf-8"))["jobs"]


def test_actions_run_on_node_24():
    text = "".join(path.read_text("utf-8") for path in WORKFLOWS.glob("*.yml"))
    # An action that is pinned to a commit has its version in a comment.
    used = re.findall(r"uses: ([\w/-]+)@(?:\w+ +# )?v(\d+)", text)
    assert used
    assert [(action, major) for action, major in used if int(major) < FIRST_FOR_NODE_24[action]] == []


def test_release_is_published_only_after_its_tests():
    release = jobs_of("release.yml")
    assert "test" in release["publish"]["needs"]
    assert "if" not in release["publish"], "a condition could let it run after a failure"
    assert release["test"] == {"uses": "./.github/workflows/ci.yml"}
    assert ".ci/run" in [step.get("run") for step in jobs_of("ci.yml")["test"]["steps"]]
