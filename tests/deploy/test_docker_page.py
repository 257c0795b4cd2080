"""What can be checked of the page on Docker without an engine. `make test-containers` follows the page."""

import os
import re
import shlex
import shutil
import subprocess

import pytest
import yaml

from tests.deploy.page import DEPLOY, DOCKER_ENVIRONMENTS, DOCKER_PAGE, commands_of, shell_blocks
from totora.cli.commands.run import run

SERVICES = yaml.safe_load((DEPLOY / "compose-site.yaml").read_text())["services"]


def compose(folder, arguments, host="10.0.0.2"):
    """Run `compose.sh`, with a `docker` that only prints what it gets."""
    shutil.copytree(DEPLOY, folder, dirs_exist_ok=True)
    (folder / "environment").write_text(DOCKER_ENVIRONMENTS["django"].replace("10.0.0.2", host))
    (folder / "certs").mkdir()
    for name in "ca.pem", "node-2.pem", "node-2.key":
        (folder / "certs" / name).write_text(name)
    (folder / "docker").write_text('#!/bin/sh\nprintf "%s\\n" "$@" "$NODE_ADDRESS" "$NODE_KEY"; cat')
    (folder / "docker").chmod(0o755)
    return subprocess.run(
        ["./compose.sh", *arguments],
        cwd=folder,
        env={"PATH": f"{folder}:{os.environ['PATH']}"},
        input="the input",
        capture_output=True,
        text=True,
        check=False,
    )


def test_first_start_has_at_most_eight_commands():
    section = DOCKER_PAGE.partition("\n## Start the cluster")[2].partition("\n## ")[0]
    assert 0 < len(commands_of("".join(shell_blocks(section)))) <= 8


def test_page_names_the_services_of_the_file():
    assert set(re.findall(r"compose\.sh \S+ (?:exec|run --rm(?: -T)?) ([\w-]+)", DOCKER_PAGE)) == set(
        SERVICES
    )


def test_ports_are_published_only_on_the_address_of_the_node():
    ports = [port for service in SERVICES.values() for port in service.get("ports", [])]
    assert {port.partition("}")[0] for port in ports} == {"${NODE_ADDRESS:?", "${NODE_HOST:?"}


def test_node_has_known_options_and_forms_no_empty_cluster():
    given = {word for word in shlex.split(SERVICES["web"]["command"]) if re.match(r"--\w", word)}
    assert (
        {"--join", "--supervised", "--probe"} <= given <= {name for each in run.params for name in each.opts}
    )


@pytest.mark.slow
@pytest.mark.parametrize("host", ["10.0.0.2", "172.31.0.2", "192.168.0.2", "100.64.0.2"])
def test_script_passes_on_its_arguments_and_its_input(host, tmp_path):
    lines = compose(tmp_path, ["2", "exec", "a $b"], host).stdout.splitlines()
    assert lines[:3] == ["--host", f"ssh://root@{host}", "compose"]
    assert lines[-5:] == ["exec", "a $b", f"{host}:7000", "node-2.key", "the input"]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("arguments", "host", "words"),
    [
        ([], "10.0.0.2", "name a node"),
        (["up"], "10.0.0.2", "name a node"),
        (["1", "up"], "10.0.0.2", "totora certs node-1"),
        *((["2", "up"], host, "private") for host in ("0.0.0.0", "203.0.113.2", "10.0.0.2.example", "[::]")),
    ],
)
def test_slip_is_refused_before_docker_runs(arguments, host, words, tmp_path):
    ended = compose(tmp_path, arguments, host)
    assert (ended.returncode, ended.stdout) == (1, "")
    assert words in ended.stderr
