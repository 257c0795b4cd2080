"""A host counts as back only when the balancer can use it. `test_addresses.py` runs the probes on real sockets."""

import re

import pytest

pytestmark = pytest.mark.slow

RESTARTED = 'grep -qE "^[0-9]+ $target .*(restart-|stop web)" commands'
"""A condition for `probe`: the script has restarted the host that is probed."""


def probe(desk, commands):
    """Give the desk two balancers. commands: they print the ports of `$target` that fail from `$host`."""
    desk.write("balancers", "10.0.0.10\n10.0.0.11\n")
    desk.write("probe", commands + "\ntrue")


def restarted(desk):
    return "".join(re.findall(r"(\d) \[step\] restart-", (desk.folder / "commands").read_text()))


@pytest.mark.parametrize(
    ("command", "port"),
    [("./switch.sh 1", 8080), ("./deploy.sh 1", 8000), ("./switch.sh 1 --web-only", 8000)],
)
def test_script_stops_at_the_first_host_that_a_balancer_loses(desk, command, port):
    probe(desk, f"[ $host = 11 ] && {RESTARTED} && echo {port}")
    printed = desk.run(command, code=1)
    assert f"10.0.0.11 cannot use port {port} of host 1" in printed
    assert "stopped at host 1" in printed
    assert restarted(desk) == "1"


LOSES_PORT = f"{RESTARTED} && touch closed-$target; [ -e closed-$target ] && echo 8000"


@pytest.mark.parametrize("again", ["./switch.sh 1", "./deploy.sh 1", "./switch.sh 1 --web-only"])
def test_repeated_change_loses_no_second_host(desk, again):
    probe(desk, LOSES_PORT)
    for command in "./switch.sh 1", again, again:
        assert "remove the file stopped-1" in desk.run(command, code=1)
        assert restarted(desk) == "1"


@pytest.mark.parametrize(
    "remedy",
    ["./switch.sh 0", "echo A=1 >>environment; ./switch.sh 1", "rm stopped-1; ./switch.sh 1"],
    ids=["rollback", "undone edit", "edited balancer"],
)
def test_stop_blocks_no_remedy_while_the_probe_still_fails(desk, remedy):
    probe(desk, LOSES_PORT)
    desk.run("./switch.sh 1", code=1)
    probe(desk, "[ $target = 1 ] && echo 8000")
    for command in remedy, "./switch.sh 1":
        desk.run(command)
        assert restarted(desk) == "123"


def test_unused_port_does_not_hide_the_loss_of_the_other(desk):
    probe(desk, f"echo 8000; {RESTARTED} && echo 8080")
    assert "stopped at host 1" in desk.run("./switch.sh 1", code=1)


@pytest.mark.parametrize(("command", "unready"), [("./switch.sh 1", "123"), ("./replace.sh 1", "1")])
def test_skipped_host_stays_disabled_if_its_repair_closes_a_port(desk, command, unready):
    probe(desk, f"{RESTARTED} && echo 8080")
    desk.write("skipped-1", "")
    assert "stopped at host 1" in desk.run(command, {id: ["no leader"] for id in unready}, code=1)
    assert (desk.folder / "skipped-1").exists()


@pytest.mark.parametrize(
    ("commands", "warning", "order"),
    [
        ("echo 8000", "cannot use port 8000 of host 3", "123"),
        ("[ $target = 2 ] && echo 8000 8080", "cannot use port 8080 of host 2", "213"),
        ("exit 255", "did not run the probe", "123"),
        (f"{RESTARTED} && exit 255", "did not run the probe", "123"),
        (f"{RESTARTED} && echo 8080 || exit 255", "cannot use port 8080", "123"),
        (f"{RESTARTED} && mkdir once 2>/dev/null && echo 8080", None, "123"),
        (f"[ $target = 1 ] || {RESTARTED} || echo 8080", None, "231"),
    ],
    ids=["edited", "partition", "down", "goes down", "returns", "one lost probe", "correction"],
)
def test_switch_goes_on_unless_its_restart_has_closed_a_port(desk, commands, warning, order):
    probe(desk, commands)
    printed = desk.run("./switch.sh 1")
    assert warning in printed if warning else "balancer" not in printed
    assert restarted(desk) == order


@pytest.mark.parametrize(
    "command", ["./start.sh --empty", "./replace.sh 2", "./balance.sh 10.0.0.12 final.db final.db"]
)
def test_new_host_or_balancer_gets_a_warning(desk, command):
    probe(desk, "[ $target = 2 ] && echo 8080")
    assert set(re.findall("cannot use port (.*?):", desk.run(command))) == {"8080 of host 2"}
