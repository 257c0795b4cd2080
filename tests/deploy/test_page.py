"""What can be checked of the page on deployment and its scripts without hosts. `make test-hosts` follows the page."""

import os
import re
import shutil
import subprocess

import pytest

from tests.deploy.hosts.projects import REQUIREMENT
from tests.deploy.page import COMMANDS, DEPLOY, FOR_DJANGO, FOR_SQLALCHEMY, PAGE
from tests.machinery.pages import ROOT
from totora import __version__

SCRIPTS = sorted(
    path
    for path in (*DEPLOY.rglob("*"), ROOT / "tools/hosts.sh", ROOT / "tools/containers.sh")
    if path.is_file() and (path.suffix == ".sh" or path.read_text().startswith("#!"))
)
EDITS = ("requirements.txt", "/healthz", "the settings of Django", "environment")


def test_page_has_at_most_twenty_commands():
    assert not [command for command in COMMANDS if re.search(r"[;&|]|\bfor\b", command)], "each line is one"
    assert 10 < len(COMMANDS) + len(EDITS) <= 20


def test_page_and_scripts_name_files_that_exist():
    typed = {name for command in COMMANDS for name in re.findall(r"^\./(\S+)", command)}
    assert typed == {"upload.sh", "start.sh", "balance.sh", "deploy.sh", "switch.sh", "replace.sh"}
    assert all(os.access(DEPLOY / name, os.X_OK) for name in typed)
    text = PAGE + "".join(path.read_text() for path in SCRIPTS if DEPLOY in path.parents)
    named = re.findall(r"(?:`|\./)(\w+\.(?:sh|service))\b|\b(host/[\w.-]+)", text)
    assert [name for name in map("".join, named) if not (DEPLOY / name).exists()] == []
    assert REQUIREMENT.startswith(f"./totora-{__version__}-")


@pytest.mark.slow
@pytest.mark.parametrize("script", SCRIPTS, ids=lambda path: path.name)
def test_script_has_a_valid_syntax(script):
    shell = "sh" if script.read_text().startswith("#!/bin/sh") else "bash"
    subprocess.run([shell, "-n", script], check=True)


@pytest.mark.parametrize(
    "unit", [*DEPLOY.rglob("*.service"), *DEPLOY.rglob("*.timer")], ids=lambda path: path.name
)
def test_unit_has_a_valid_syntax_and_refers_to_installed_files(unit):
    text = unit.read_text().replace("\\\n", "")
    assert re.fullmatch(r"(?:(?:#.*|\[(?:Unit|Service|Timer|Install)\]|[A-Z]\w+=.+|)\n)+", text)
    for name in re.findall(r"^(?:OnFailure=|ExecStart=/usr/local/sbin/)(\S+)", text, re.MULTILINE):
        assert (DEPLOY / "host" / name).exists()


@pytest.mark.slow
@pytest.mark.parametrize(
    ("environment", "command", "words"),
    [
        (None, "./upload.sh 1 .", "create the file environment"),
        (FOR_DJANGO.replace("MIGRATE", "MIGRATION"), "./deploy.sh 1", "MIGRATE"),
        (FOR_SQLALCHEMY.replace("ALERT", "#"), "./upload.sh 1 .", "ALERT"),
        *(
            (f"{line}\n{FOR_DJANGO}", "./switch.sh 1", "line 1 of environment")
            for line in ("export A=1", "A=1 # one", "A=$HOME", 'A="$HOME"', "A=b c", "A='b", "A=1\r", "A = 1")
        ),
        *(
            (f"{line}\n{FOR_DJANGO}", "./switch.sh 1", words)
            for line, words in (
                ("A=1\r", "carriage return"),
                ("\ufeff# one", "byte order mark"),
                ("A=1 ", "a space"),
                ("A='1'\xa0", "invisible"),
                ("TOTORA_NODES='1=a\u200b:1'", "invisible"),
            )
        ),
        (f"{FOR_DJANGO}TOTORA_NODES=a:1", "./switch.sh 1", "id=host:port"),
        (FOR_DJANGO, "./deploy.sh 1 --skip 2", "--skip=ID"),
        (FOR_DJANGO, "./deploy.sh 1 --skip=4", "name a node"),
        (FOR_DJANGO, "./deploy.sh 1 --skip=1 --skip=2", "majority"),
        (FOR_DJANGO, "./deploy.sh 1 2", "too many"),
        (f"BUSY_S=2h\n{FOR_DJANGO}", "./switch.sh 1", "whole numbers"),
        (FOR_SQLALCHEMY, "./upload.sh 1 missing", "requirements.txt"),
        (FOR_SQLALCHEMY, "./upload.sh '1 /' .", "name a release"),
        (FOR_SQLALCHEMY, "./switch.sh ..", "name a release"),
        (FOR_SQLALCHEMY, "./deploy.sh", "name a release"),
        (FOR_SQLALCHEMY, "./start.sh", "name a SQLite file"),
        (FOR_SQLALCHEMY, "./start.sh missing.db", "name a SQLite file"),
        (FOR_SQLALCHEMY, "./start.sh environment --file-version two", "only --file-version N"),
        (FOR_SQLALCHEMY, "./start.sh certs", "name a SQLite file"),
        (FOR_SQLALCHEMY, "touch empty.db; ./start.sh empty.db", "name a SQLite file"),
        (FOR_SQLALCHEMY, "./start.sh --empty --file-version 2", "leave it out"),
        (FOR_SQLALCHEMY, "./start.sh --empty --skip=2", "only --file-version N"),
        (FOR_SQLALCHEMY, "./restore.sh", "name a release"),
        (FOR_SQLALCHEMY, "./restore.sh environment", "name the release before the file"),
        (FOR_SQLALCHEMY, "./restore.sh 1 missing.backup", "name a backup file"),
        (FOR_SQLALCHEMY, "./restore.sh 1 ''", "name a backup file"),
        (FOR_SQLALCHEMY, "./restore.sh 1 environment --pause", "the only options"),
        (FOR_SQLALCHEMY, "./restore.sh 1 --skip=1 --skip=2 --skip=3", "one voter"),
        (FOR_SQLALCHEMY, "./replace.sh 2 --pause", "the only options"),
        (FOR_SQLALCHEMY, "./replace.sh 2 3", "too many"),
        (FOR_SQLALCHEMY, "./replace.sh 2 --skip=2", "name a node"),
        (FOR_SQLALCHEMY, "./balance.sh --skip=2 environment environment", "name a host"),
        (FOR_SQLALCHEMY, "./replace.sh", "name a node"),
        (FOR_SQLALCHEMY, "./replace.sh 4", "name a node"),
        (FOR_SQLALCHEMY, "./balance.sh 10.0.0.10 missing.pem missing.key", "certificate"),
    ],
    ids=lambda value: value if value and "\n" not in value else "",
)
def test_slip_is_refused_before_any_host_is_contacted(environment, command, words, tmp_path):
    folder = shutil.copytree(DEPLOY, tmp_path / "cluster")
    (folder / "certs").mkdir()
    if environment is not None:
        (folder / "environment").write_text(environment)
    script = f"ssh() {{ touch contacted; return 255; }}; export -f ssh; {command}"
    ended = subprocess.run(["bash", "-c", script], cwd=folder, capture_output=True, text=True, check=False)
    assert ended.returncode == 1
    assert words in ended.stderr
    assert not (folder / "contacted").exists()


@pytest.mark.slow
@pytest.mark.parametrize("script", ["switch.sh", "deploy.sh"])
def test_unreachable_host_is_named(script, tmp_path):
    folder = shutil.copytree(DEPLOY, tmp_path / "cluster")
    (folder / "environment").write_text(FOR_DJANGO)
    commands = f"ssh() {{ return 255; }}; export -f ssh; ./{script} 1"
    ended = subprocess.run(["bash", "-c", commands], cwd=folder, capture_output=True, text=True, check=False)
    assert ended.returncode == 1
    assert re.fullmatch(f"{script}: host 1 is unreachable: .* --skip=1 .*\n", ended.stderr)
