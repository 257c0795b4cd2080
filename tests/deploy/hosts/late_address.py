"""Checks the page's remedy for a private address that appears after Docker has started, as that of a VPN may."""

import json
import subprocess

import yaml

from support.waiting import eventually_in_thread
from tests.deploy.hosts.load import WAIT_S
from tests.deploy.hosts.machines import hosts, on, say
from tests.deploy.page import DEPLOY, DOCKER_PAGE
from tests.machinery.pages import block

ALLOW_LATE_ADDRESS = block(DOCKER_PAGE, "sh", "ip_nonlocal_bind")
ADDRESS = "10.0.0.201"
"""A second address of host 1, which it lacks after each boot."""
ADD_ADDRESS = f"ip address add {ADDRESS}/24 dev eth0"


def start_server():
    """A plain web server stands in for the node, with the ports, the network and the restart policy of the Compose file."""
    site = yaml.safe_load((DEPLOY / "compose-site.yaml").read_text())
    web = {key: site["services"]["web"][key] for key in ("ports", "restart", "init")}
    web |= {"image": "python:3.15-slim", "command": "/usr/local/bin/python -m http.server 7000"}
    text = json.dumps({"name": site["name"], "services": {"web": web}, "networks": site["networks"]})
    variables = f"NODE_HOST={ADDRESS} NODE_ADDRESS={ADDRESS}:7000"
    on(1, f"{variables} docker compose --file - up --detach --force-recreate", stdin=text)
    eventually_in_thread("the server answers", answers, WAIT_S, every_s=1)


def answers():
    command = ["curl", "--noproxy", "*", "-sf", "-m", "5", f"{ADDRESS}:7000"]
    return subprocess.run(command, capture_output=True, check=False).returncode == 0


def state_after_reboot():
    """The address appears only when the boot is complete, so Docker has already tried to start the container."""
    on(1, "sync -f /; sync -f /var/lib/docker")
    hosts("cut", 1)
    hosts("up", 1)
    on(1, f"systemctl is-active docker; {ADD_ADDRESS}")
    state = json.loads(on(1, "docker inspect --format '{{json .State}}' totora-web-1"))
    say(f"after the reboot, the container is {state['Status']}. {state['Error']}")
    return state


def check_late_address():
    on(1, f"docker import /share/python.tar python:3.15-slim; {ADD_ADDRESS}")
    start_server()
    state = state_after_reboot()
    assert state["Status"] == "exited", "without the remedy, Docker gives up"
    assert "cannot assign requested address" in state["Error"]
    assert not answers()

    on(1, ALLOW_LATE_ADDRESS)
    start_server()
    assert state_after_reboot()["Status"] == "running"
    eventually_in_thread("the server answers again", answers, WAIT_S, every_s=1)
