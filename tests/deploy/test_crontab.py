"""A line for which cron would ignore the whole file stops a deploy, and never reaches a host."""

import os
import re
import subprocess

import pytest

from tests.deploy import real_cron
from tests.deploy.page import DEPLOY

pytestmark = pytest.mark.slow


def jobs(times):
    return [f"{each} root true" for each in times.split("|")]


IN_THE_MANUAL = [
    line
    for page in sorted(DEPLOY.parent.glob("docs/*/*.md"))
    for line in re.findall(r"^(?:[\d*/]+ ){5}.+", page.read_text(), re.MULTILINE)
]
ACCEPTED = [
    *IN_THE_MANUAL,
    *jobs("0 0 1 1 0|59 23 31 12 7|*/90 1-5/2,08 * Jan-MAR mon,fri|0 22-2 * * sat-sun|0 0 * * 5#2|@reboot"),
    *("", " \t", "  # 100%", 'MAILTO=""', "A = b c", "'a b'='c' ", "A=50%", "A=" + "x" * 1_000),
    "\t0\t3  * * *\ttotora\tA=1 date +\\%F",
    "@daily root echo '\N{NO-BREAK SPACE}'",
    "@daily root " + "x" * 998,
]
WARNED = ["@daily www-data true", "@daily root date +%F", r"@daily root echo \\%", "# a\r@daily root true"]
REFUSED = [
    *jobs("60 * * * *|0 24 * * *|0 0 0 * *|0 0 32 * *|0 0 * 13 *|0 0 * * 8|0 1-24 * * *|0 1,24 * * *"),
    *jobs("*/0 * * * *|0/5 * * * *|1, * * * *|1- * * * *|0 0 ? * *|0 0 L * *|0 0 * * monday|0 0 * mon *"),
    *jobs("0 3 * *|0 0 3 * * *|0 0 3 * * 1|@DAILY|@every 1h|\ufeff@daily"),
    *("export A=1", "A=", "A='b", 'A="b" # c', f"A='{'x' * 1_000}'", "&& true", "\r", "\N{NO-BREAK SPACE}"),
    *(f"0 3 * * * {rest}" for rest in ("as-service sh a.sh", "/bin/sh a.sh", ". a.sh", "A=1 true", "root")),
    "0 3 * * *\N{NO-BREAK SPACE}root as-service true",
    "0 3 * * * root\N{NO-BREAK SPACE}as-service true",
    "@daily root " + "x" * 999,
]
LINES = ACCEPTED + WARNED + REFUSED

# It notes each file that a script sends to a host.
WATCH = 'tar() { echo "$*" >>sent; command tar "$@"; }; export -f tar; '


def test_check_refuses_warns_or_is_silent():
    assert IN_THE_MANUAL
    for line in LINES:
        done = subprocess.run(
            ["awk", "-f", DEPLOY / "crontab.awk"],
            input=f"# jobs\n{line}".encode(),
            env=os.environ | {"LC_ALL": "C"},
            capture_output=True,
            check=False,
        )
        assert done.returncode == (line in REFUSED), line
        assert done.stderr[:17] == (b"" if line in ACCEPTED else b"line 2 of crontab"), line


@pytest.mark.parametrize("lines", [pytest.param(LINES, marks=real_cron.MARKS)])
def test_cron_ignores_exactly_the_refused_files(lines, tmp_path):
    assert real_cron.ignored_by_cron(lines, tmp_path) == set(REFUSED)


@pytest.mark.parametrize("command", ["./deploy.sh 1", "./start.sh --empty"])
def test_wrong_line_stops_a_deploy_before_it_contacts_a_host(desk, command):
    desk.write("crontab", "@daily as-service true")
    assert "line 1 of crontab" in desk.run(command, code=1)
    assert not desk.times_of("")


@pytest.mark.parametrize("line", ["@daily as-service true", "@daily cd /srv", "@daily root true\r\n"])
@pytest.mark.parametrize("command", ["./switch.sh 1", "./replace.sh 2"])
def test_rollback_and_replacement_continue_without_the_wrong_file(desk, command, line):
    desk.write("crontab", line)
    assert desk.run(WATCH + command).count("line 1 of crontab") == 1
    assert "crontab" not in (desk.folder / "sent").read_text()


def test_doubtful_line_is_named_once_and_installed(desk):
    desk.write("crontab", WARNED[0])
    assert desk.run(f"{WATCH} ./deploy.sh 1").count("line 1 of crontab") == 1
    assert all("crontab" in line for line in (desk.folder / "sent").read_text().splitlines())
