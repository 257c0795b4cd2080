"""What can be checked of the page on Docker without an engine. `make test-containers` follows the page."""

import os
import re
import shlex
import shutil
import sqlite3
import subprocess
import sys
from contextlib import closing

import pytest
import yaml

from support.ports import free_addresses
from support.waiting import HANG_S
from tests.cli.shell import environment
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


def run_task(folder, name, *arguments, stdin=b"", **variables):
    """Run a service of the Compose file as a process, with this folder in place of its volume."""

    def here(text):
        text = re.sub(r"(?<!\$)\$\{(\w+)[^}]*\}", lambda found: variables.get(found[1], ""), text)
        return (
            text.replace("$$", "$")
            .replace("/data", str(folder))
            .replace("0.0.0.0:7000", variables["NODE_ADDRESS"])
        )

    service = SERVICES[name]
    command = [
        *map(here, service["entrypoint"]),
        *(arguments or shlex.split(here(service.get("command", "")))),
    ]
    path = f"{os.path.dirname(sys.executable)}:{os.environ['PATH']}"
    return subprocess.run(
        command,
        cwd=folder,
        env=environment(PATH=path, **variables),
        input=stdin,
        capture_output=True,
        timeout=2 * HANG_S,
        check=False,
    )


STORE = """
from totora import Service, SqlDatabase

class Shop(SqlDatabase):
    tables = "CREATE TABLE prices (cents)"
    migrations = {2: "UPDATE prices SET cents = cents * 100", 3: "UPDATE prices SET cents = cents + 1"}

service = Service(machine=Shop())
"""


@pytest.mark.slow
def test_tasks_load_a_file_with_its_version_and_migrate_a_backup_without_a_web_server(tmp_path):
    def task(*words, **options):
        return run_task(tmp_path, *words, **variables, **options)

    address = "{}:{}".format(*free_addresses(1)[1])
    variables = {
        "SERVICE": "store:service",
        "NODE_ID": "1",
        "NODE_ADDRESS": address,
        "TOTORA_NODES": f"1={address}",
    }
    (tmp_path / "store.py").write_text(STORE)
    with closing(sqlite3.connect(":memory:")) as db:
        db.executescript("CREATE TABLE prices (cents); INSERT INTO prices VALUES (1200)")
        file = db.serialize()
    assert b"give --file-version" in task("load", stdin=file).stderr
    assert task("load", "--file-version", "2", stdin=file).returncode == 0
    assert task("migrate-alone", MIGRATE="totora backup --timeout 60 monday.backup").returncode == 0
    shutil.rmtree(tmp_path / "raft")
    assert task("restore", stdin=(tmp_path / "monday.backup").read_bytes()).returncode == 0
    ended = task("migrate-alone", MIGRATE="totora sql --objects $SERVICE 'SELECT cents FROM prices'; exit 3")
    assert (ended.returncode, ended.stdout.split()[-1]) == (3, b"1201")


def test_first_start_has_at_most_eight_commands():
    section = DOCKER_PAGE.partition("\n## Start the cluster")[2].partition("\n## ")[0]
    assert 0 < len(commands_of("".join(shell_blocks(section)))) <= 8


def test_page_names_the_services_of_the_file():
    assert set(
        re.findall(r"compose\.sh \S+ (?:exec|run --rm(?: -T| --service-ports)?) ([\w-]+)", DOCKER_PAGE)
    ) == set(SERVICES)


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
