"""The scripts wait for work that grows with the data. They run with stand-ins for ssh and the clock."""

import os
import re
import signal

import pytest

from support.waiting import eventually_in_thread
from tests.deploy.desk import output_of
from tests.deploy.page import FOR_DJANGO

pytestmark = pytest.mark.slow

BUILDING = "the node is starting: it reads and checks its data [reason=busy]"
APPLYING = "2 entries are not executed yet [reason=busy]"
COMPARING = "the state is being compared with that of the other members [reason=busy]"
LEADERLESS = "no leader has answered since the start"
DOWN = "connection refused"


@pytest.mark.parametrize(("asked", "trigger"), [(2, ""), (2, "restart of 2"), ("status", "")])
def test_scripts_ask_for_the_reason_and_need_no_words(asked, trigger, desk):
    assert "100 s so far" in desk.run("./switch.sh 1", {asked: ["it works [reason=busy]"] * 8}, trigger)


def test_deploy_does_not_begin_if_one_node_has_the_only_original_rows(desk):
    refusal = "no [reason=last_original]"
    assert refusal in desk.run("./deploy.sh 2", {"status": [refusal]}, code=1)
    assert not desk.times_of("totora-backup")


@pytest.mark.parametrize(
    ("command", "trigger", "next_step"),
    [
        ("./start.sh final.db", "enable --now", "MIGRATE"),
        ("./start.sh final.db", "MIGRATE", "totora-backup"),
        ("./deploy.sh 2", "", "totora-backup"),
        ("./deploy.sh 2", "MIGRATE", "restart-web"),
        ("./switch.sh 1", "", "restart-web"),
        ("./switch.sh 1", "restart of 2", "3 [step] restart-web"),
        ("./replace.sh 3", "", "members add"),
        ("./replace.sh 2", "members add", None),
    ],
)
def test_script_waits_for_a_busy_node_and_says_so(command, trigger, next_step, desk):
    printed = desk.run(command, {2: [BUILDING] * 4 + [APPLYING] * 4 + [COMPARING] * 4}, trigger)
    assert all(words in printed for words in ("200 s so far", BUILDING, APPLYING, COMPARING))
    assert next_step is None or desk.times_of(next_step)[0] == 240


def test_restart_waits_for_followers_that_have_become_busy_since_the_first_check(desk):
    refusals = "it is 1 entry behind", "it is 2 entries behind", "its state is being compared"
    answers = [f"{each} [reason=busy]" for each in refusals for _ in range(4)]
    answers.insert(2, "timed out")
    assert "entry behind" in desk.run("./deploy.sh 2", {"status": answers})
    assert desk.times_of("2 [step] restart-web") == [260]


def test_restart_stays_refused_while_another_host_is_down(desk):
    printed = desk.run("./switch.sh 2", {"status": ["node 3: connection refused"] * 5}, code=1)
    assert printed.endswith("connection refused\nswitch.sh: stopped at host 1\n")


def test_first_host_may_lack_a_leader_while_the_others_build_their_files(desk):
    desk.run("./start.sh final.db", {1: [LEADERLESS] * 9, 2: [BUILDING] * 8, 3: [DOWN] + [BUILDING] * 8})


@pytest.mark.parametrize(
    ("problems", "variables", "waited_s"),
    [
        ([DOWN], "", 60),
        ([DOWN], "WAIT_S=100", 100),
        ([BUILDING, DOWN], "", 100),
        ([APPLYING], "BUSY_S=200", 260),
        ([APPLYING], "BUSY_S=0", 60),
    ],
)
def test_wait_for_a_node_that_never_becomes_ready_ends(problems, variables, waited_s, desk):
    desk.write("environment", FOR_DJANGO + variables)
    printed = desk.run("./start.sh final.db", {2: problems * 50}, code=1)
    assert printed.endswith(f"{problems[-1]}\nstart.sh: stopped at host 2\n")
    assert desk.times_of("journalctl") == [waited_s]


@pytest.mark.parametrize(("problem", "variables"), [(DOWN, ""), (APPLYING, "BUSY_S=0")])
def test_broken_host_does_not_delay_its_remedy(problem, variables, desk):
    desk.write("environment", FOR_DJANGO + variables)
    desk.run("./deploy.sh 2", {2: [problem]})
    assert desk.times_of("2 [step] restart-web") == [0]


@pytest.mark.parametrize(
    ("event", "words"),
    [
        *((f"[ $host != {id} ] || {{ echo full; exit 1; }}", f"host {id}: full") for id in (1, 2, 3)),
        ("sum=$host", "has changed meanwhile"),
        ("echo row >>final.db-wal", "has changed meanwhile"),
    ],
)
def test_no_node_starts_unless_all_hosts_have_the_rows(event, words, desk):
    assert words in desk.run(f"DURING_ADOPTION='{event}' ./start.sh final.db", code=1)
    assert not desk.times_of("enable --now")
    assert not (desk.folder / "started").exists()


def test_hosts_are_filled_at_the_same_time_until_ctrl_c(desk):
    process = desk.start("""DURING_ADOPTION='sh -c ": >slow-$host; exec sleep 600"' ./start.sh final.db""")
    try:
        eventually_in_thread("all are filled", lambda: len(list(desk.folder.glob("slow-*"))) == 3)
    finally:
        os.killpg(process.pid, signal.SIGINT)
        output_of(process)
    assert not desk.times_of("enable --now")


@pytest.mark.parametrize("words", ["", "--file-version 12", "--file-version=12", "12"])
def test_start_gives_the_version_of_the_file_to_each_host(desk, words):
    desk.run(f"./start.sh final.db {words}")
    assert len(desk.times_of("--write --file-version 12")) == (3 if words else 0)
    assert len(desk.times_of("--write")) == 3


@pytest.mark.parametrize(("first", "same"), [("", 1), ("--file-version 3", 3)])
def test_second_start_refuses_another_version_of_the_file(desk, first, same):
    desk.run(f"./start.sh final.db {first}")
    assert f"started with --file-version {same}" in desk.run("./start.sh final.db --file-version 2", code=1)
    for words in "", f"--file-version {same}":
        assert "keeps its data" in desk.run(f"./start.sh final.db {words}")


def takes_snapshot(desk, command="./deploy.sh 2"):
    desk.run(command)
    return bool(desk.times_of("totora snapshot"))


@pytest.mark.parametrize("table", ["django_migrations", "alembic_version"])
def test_only_a_deploy_with_a_migration_takes_a_snapshot(table, desk):
    desk.write(table, "1")
    assert not takes_snapshot(desk)
    desk.write(table, "2")
    desk.write("full", "")
    assert "a snapshot has failed" in desk.run("./deploy.sh 2")
    (desk.folder / "full").unlink()
    assert [takes_snapshot(desk), takes_snapshot(desk)] == [True, False]


@pytest.mark.parametrize(("source", "migrates"), [("--empty", True), ("final.db", True), ("final.db", False)])
def test_first_start_takes_a_snapshot_if_it_migrates(source, migrates, desk):
    desk.write("django_migrations", "" if source == "--empty" else "1")
    desk.write("pending", "2" if migrates else "1")
    assert takes_snapshot(desk, f"./start.sh {source}") == migrates


@pytest.mark.parametrize("tool", ["", "./migrate"])
def test_unknown_tool_may_always_have_migrated(tool, desk):
    desk.write("environment", f"{FOR_DJANGO}MIGRATE={tool}")
    assert [takes_snapshot(desk), takes_snapshot(desk)] == [bool(tool)] * 2


@pytest.mark.parametrize("fails", [False, True])
def test_replacement_takes_snapshots_of_the_other_hosts_and_only_warns(fails, desk):
    if fails:
        desk.write("full", "")
    printed = desk.run("./replace.sh 2", {2: [DOWN] * 2})
    steps = re.findall(r"members \w+ 2|snapshot --id \d", (desk.folder / "commands").read_text())
    assert steps == ["members remove 2", "snapshot --id 1", "snapshot --id 3", "members add 2"]
    assert ("took no snapshot" in printed) == fails


def test_replacement_of_a_ready_host_keeps_the_history(desk):
    assert not takes_snapshot(desk, "./replace.sh 2")
