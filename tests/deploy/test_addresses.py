"""What a balancer or a kubelet on another host can reach, with the shipped addresses and with the edit for IPv6."""

import os
import re
import shlex

import pytest

from support.waiting import HANG_S
from tests.deploy.manifest import CREATE_CERTIFICATES, MOUNT_SECRET, WITH_TLS, Pod
from tests.deploy.page import FOR_DJANGO, FOR_SQLALCHEMY, REFERENCE, unit_command
from tests.machinery.hosts import Network, done, variables_of
from tests.machinery.pages import Terminal, block

pytestmark = [pytest.mark.slow]
if not (os.path.exists("/proc/net/if_inet6") and done(["unshare", "--net", "true"])):
    pytestmark.append(pytest.mark.lacks("network namespaces with IPv6"))

EDIT = block(REFERENCE, "sh", "[::]")
SITE = """
def application(environ, start_response):
    start_response("200 OK", [])
    return []

async def app(scope, receive, send):
    assert scope["type"] == "http"
    await send({"type": "http.response.start", "status": 200})
    await send({"type": "http.response.body"})
"""


class Hosts:
    """Host 1 runs a node with TLS and a web server, and host 2 is the balancer. Both have both families."""

    def __init__(self, network, terminal):
        self._host, self._balancer = (shlex.join(network.enter(id)) for id in (1, 2))
        self.run = terminal.run
        self.run(f"{self._host} ip address add fd00::1/64 dev eth0 nodad")
        self.run(f"{self._balancer} ip address add fd00::2/64 dev eth0 nodad")
        self.run(
            f"rm -r certs; {CREATE_CERTIFICATES}; {MOUNT_SECRET}; cp certs/* .; echo 10.0.0.2 >balancers"
        )
        self.run(f"mkdir shop raft; echo {shlex.quote(SITE)} | tee web.py shop/wsgi.py")

    def start(self, script):
        script = script.replace("--supervised", "--supervised --settle 0.1 --drain 0.1")
        self.run(f"{self._host} bash -efc {shlex.quote(script)} >log 2>&1 &")
        health = f"{self._host} totora health 127.0.0.1:8080 --wait {HANG_S - 10}"
        self.run(f"({variables_of(1, '')}{health} || ! cat log)")

    def start_unit(self, address):
        command = unit_command().replace("/opt/totora/bin/", "").replace("/var/lib/totora/", "")
        self.start(f"set -a; . ./environment; JOIN=; {variables_of(1, f'1={address}:7000')}exec {command}")

    def usable_ports(self, address):
        """Run the probe of the scripts."""
        ssh = f'ssh() {{ {self._balancer} sh -c "${{!#}}"; }}'
        printed = self.run(f"(. ./common.sh; {ssh}; MEMBERS=1={address}:7000; probe_from_balancers 1)")
        assert len(printed.splitlines()) == 2, printed
        return [int(port) for port in re.findall(r"passed \S+ (\d+)", printed)]


@pytest.fixture
def hosts(desk):
    network = Network()
    try:
        assert network.has_namespaces
        with Terminal(
            desk.folder, HOME=str(desk.folder), UVICORN_TIMEOUT_WORKER_HEALTHCHECK="300"
        ) as terminal:
            yield Hosts(network, terminal)
    finally:
        network.remove()


@pytest.mark.parametrize("is_edited", [False, True], ids=["shipped", "edited"])
@pytest.mark.parametrize("kind", ["gunicorn", "uvicorn", "kubernetes"])
def test_ports_are_open_to_ipv6_only_after_the_edit(desk, hosts, kind, is_edited):
    desk.write("environment", FOR_SQLALCHEMY if kind == "uvicorn" else FOR_DJANGO)
    desk.write("kubernetes.yaml", WITH_TLS)
    if is_edited:
        hosts.run(EDIT + EDIT.replace("environment", "kubernetes.yaml"))
    address = "[fd00::1]" if is_edited else "10.0.0.1"
    if kind == "kubernetes":
        script = Pod((desk.folder / "kubernetes.yaml").read_text(), "raft-0").script().replace("/data/", "")
        alone = f"{address}:7000 --expect 1 --id 1 --advertise {address}:7000"
        hosts.start(script.replace("raft:7000 --expect 3", alone))
    else:
        hosts.start_unit(address)
    assert hosts.usable_ports("10.0.0.1") == [8000, 8080]
    assert hosts.usable_ports("[fd00::1]") == [8000, 8080] * is_edited


@pytest.mark.parametrize(("removed", "port"), [(" --http-plaintext", 8000), (" -b 0.0.0.0:8000", 8080)])
def test_probe_finds_what_the_check_on_loopback_misses(desk, hosts, removed, port):
    desk.write("environment", FOR_DJANGO.replace(removed, ""))
    hosts.start_unit("10.0.0.1")
    assert hosts.usable_ports("10.0.0.1") == [port]
