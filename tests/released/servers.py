"""Runs `totora serve` with any release, and calls it."""

import base64
import json
import os
import re
import sys
import urllib.error
import urllib.request
from contextlib import ExitStack

from support.ports import free_addresses
from support.waiting import HANG_S, eventually_in_thread
from tests.machinery.programs import Program
from totora.types import format_address

EVERY_KEY = {"key": "AA==", "range_end": "AA=="}


def request(address, path, body=None, token=None):
    """Return the status and the body of the response. Status 0: there was none."""
    content = None if body is None else json.dumps(body).encode()
    headers = {"Authorization": token} if token else {}
    try:
        with urllib.request.urlopen(
            urllib.request.Request(f"http://{address}{path}", content, headers), timeout=HANG_S
        ) as response:
            return response.status, response.readline() if path.endswith("/watch") else response.read()
    except urllib.error.HTTPError as error:
        with error:
            return error.code, error.read()
    except OSError:
        return 0, b""


class Servers(ExitStack):
    """Processes of `totora serve`."""

    def __init__(self, folder, count):
        super().__init__()
        addresses = map(format_address, free_addresses(3 * count).values())
        own, self.etcd, self.http = ({id: next(addresses) for id in range(1, count + 1)} for _ in range(3))
        self.nodes = ",".join(f"{id}={address}" for id, address in own.items())
        self._folder, self._running = folder, {}

    def start(self, id, source=None):
        """Start or restart a node. source: the package of a release. None: the current package."""
        if id in self._running:
            self._running[id].terminate()
            self._running[id].wait()
        words = [
            "-m",
            "totora.cli",
            "serve",
            "--id",
            str(id),
            "--nodes",
            self.nodes,
            "--data",
            str(self._folder / str(id)),
        ]
        words += ["--etcd", self.etcd[id], "--http", self.http[id]]
        environment = os.environ | ({"PYTHONPATH": str(source)} if source else {})
        self._running[id] = self.enter_context(Program(words, environment, stderr=sys.__stderr__))
        self.callback(self._running[id].kill)

    def wait(self):
        for address in self.etcd.values():
            eventually_in_thread(
                "it is healthy", lambda address=address: request(address, "/health")[0] == 200
            )

    def call(self, path, *, id=1, token=None, **body):
        status, content = request(self.etcd[id], f"/v3/{path}", body, token)
        assert status == 200, content
        answer = json.loads(content)
        return answer | {"header": answer["header"].get("revision")}

    def enable_users(self):
        self.call("auth/user/add", name="root", password="secret")
        self.call("auth/user/grant", user="root", role="root")
        self.call("auth/enable")

    def log_in(self, id):
        return self.call("auth/authenticate", id=id, name="root", password="secret")["token"]

    def metrics(self):
        """The name of each series of any node, with the names of its labels."""
        lines = [
            line
            for address in self.http.values()
            for line in request(address, "/metrics")[1].decode().splitlines()
        ]
        return {
            re.sub(r'="[^"]*"', "", line).split()[0] for line in lines if line and not line.startswith("#")
        }


def b64(text):
    return base64.b64encode(text.encode()).decode()
