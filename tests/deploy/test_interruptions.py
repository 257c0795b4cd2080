"""A command outlives the script that has sent it to a host, so no script begins while such a command runs."""

import os
import re
import signal

import pytest

from support.waiting import eventually_in_thread
from tests.deploy.desk import output_of
from tests.machinery.marks import needs_linux

pytestmark = pytest.mark.slow

SCRIPTS = [
    "./deploy.sh 2",
    "./deploy.sh 2 --pause",
    "./switch.sh 1",
    "./switch.sh 1 --skip=3",
    "./start.sh final.db",
    "./replace.sh 2",
    "./upload.sh 2",
    "echo yes | ./restore.sh 1 final.db",
]
CHANGING = re.compile(
    r"MIGRATE|install\.sh|ln -sfT|mv -T|tar -x|pip install|totora-(pause|resume)|systemctl (stop|start|restart|enable)"
    r"|totora (restore|members (add|remove|demote))"
)

# The commands that contain HELD, and the question what runs, really take their lock. As with sshd, they have a session of
# their own, which Ctrl-C does not reach. The former then run until a signal ends them, or the test removes its file.
WITH_REAL_LOCKS = r"""
eval "other_$(declare -f ssh)"
ssh() {
    local command=${!#} host=${*: -2:1}
    case $command in
    *"kill -TERM -\$(cat /run/totora-"[ms]* | *"flock -ns"*) ;;
    *"$HELD"*) command=$(grep -oE 'mark_running [a-z]+;' <<<"$command")
        command+="touch began-$host; while [ -e hold ]; do sleep 0.05; done" ;;
    *) other_ssh "$@"; return ;;
    esac
    mkdir -p "run-$host"
    command="$(<host/waiting.sh)"$'\n'$command
    env -i PATH="$PATH" setsid --fork --wait sh -c "${command//\/run\//run-$host/}" >/dev/null 2>&1
}
export -f ssh other_ssh
"""


@pytest.mark.parametrize("script", SCRIPTS)
@pytest.mark.parametrize(("code", "words"), [(71, "A migration"), (72, "A step")])
def test_script_is_refused_while_a_command_runs_on_any_host(desk, script, code, words):
    desk.write("running-3", str(code))
    printed = desk.run(f"touch balancers; {script}", code=1)
    assert re.search(f"{words} .*still runs on host 3", printed)
    assert not CHANGING.search((desk.folder / "commands").read_text())


def test_failed_upload_of_a_backup_is_removed(desk):
    assert "could not store" in desk.run("FAILING='1 * tee *' ./restore.sh 1 final.db", code=1)
    assert len(desk.steps("rm -rf /var/lib/totora/uploaded/")) == 1


def test_unreachable_host_causes_no_refusal(desk):
    desk.run("touch balancers; FAILING='1 *' ./switch.sh 1 --skip=1")


@pytest.mark.parametrize(
    "script",
    [
        *SCRIPTS,
        "./start.sh --empty",
        "./upload.sh new ../shop --newer-python",
        "touch paused-2; ./switch.sh 1",
    ],
)
def test_each_command_that_changes_a_host_holds_a_lock(desk, script):
    desk.run(f"touch balancers; mkdir ../shop; touch ../shop/requirements.txt; {script}", {2: ["down"] * 2})
    commands = (desk.folder / "commands").read_text().splitlines()
    assert [each for each in commands if CHANGING.search(each) and not re.match(r"\d+ \d \[", each)] == []


@needs_linux("flock and setsid")
@pytest.mark.parametrize(
    ("command", "held", "words"),
    [
        ("./deploy.sh 2", "MIGRATE", "A migration"),
        ("./deploy.sh 2 --pause", "MIGRATE", "A migration"),
        ("./deploy.sh 2", "restart-web", "A step"),
    ],
)
def test_ctrl_c_names_what_still_runs_and_the_command_that_ends_it(desk, command, held, words):
    desk.write("hold", "")
    process = desk.start(f"export HELD={held}; {WITH_REAL_LOCKS} {command}")
    try:
        try:
            eventually_in_thread("the command runs", lambda: list(desk.folder.glob("began-*")))
        finally:
            os.killpg(process.pid, signal.SIGINT)
            printed = output_of(process)
        assert re.search(f"{words} .*still runs on host 1", printed)
        go_back = f"export HELD=nothing; {WITH_REAL_LOCKS} ./switch.sh 1"
        assert words in desk.run(go_back, code=1)
        desk.run(WITH_REAL_LOCKS + printed.splitlines()[-1])
        eventually_in_thread("it has ended", lambda: "still runs" not in output_of(desk.start(go_back)))
        assert (desk.folder / "link-1").read_text() == "1\n"
    finally:
        (desk.folder / "hold").unlink()


def test_restore_continues_only_with_its_release_even_if_the_host_is_not_ready(desk):
    desk.run("echo yes | FAILING='* *members add 3*' ./restore.sh 1 final.db || exit 1", code=1)
    printed = desk.run("FAILING='1 *totora health*' ./restore.sh 2 final.db", code=1)
    assert "the restored site runs release 1" in printed
    assert desk.steps("stop web", "MIGRATE") == []
