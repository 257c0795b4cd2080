"""Three hosts as network namespaces. Where these are not permitted, the hosts are loopback addresses."""

import os
import subprocess
from collections.abc import Sequence
from pathlib import Path

IDS = (1, 2, 3)
NODES = "1=10.0.0.1:7000,2=10.0.0.2:7000,3=10.0.0.3:7000"


def done(command: Sequence[str], cwd: Path | None = None) -> bool:
    """Run a command, and return whether it succeeded."""
    return subprocess.run(command, capture_output=True, check=False, cwd=cwd).returncode == 0


def copying_to_hosts(files: str) -> str:
    """A script that creates certificates, and a folder for each host with its certificate and these files."""
    copy = f"mkdir host-$id; cp -r {files} certs/ca.pem certs/node-$id.* host-$id"
    return f"totora certs node-1 node-2 node-3; for id in 1 2 3; do {copy}; done"


def variables_of(id: int, nodes: str) -> str:
    """A line that sets the variables of a host in its folder."""
    tls = f"TOTORA_TLS_CA=ca.pem TOTORA_TLS_CERT=node-{id}.pem TOTORA_TLS_KEY=node-{id}.key"
    return f"export TOTORA_ID={id} TOTORA_NODES={nodes} {tls}\n"


class Network:
    """Three hosts that are connected by a switch."""

    def __init__(self) -> None:
        self._name = f"totora-{os.getpid()}"
        self._made: list[str] = []
        self.has_namespaces = self._connect()
        if not self.has_namespaces:
            self.remove()

    def enter(self, id: int) -> list[str]:
        """The beginning of a command that runs on this host."""
        return ["nsenter", f"--net=/run/netns/{self._name}-{id}"] if self.has_namespaces else []

    def address(self, text: str) -> str:
        return text if self.has_namespaces else text.replace("10.0.0.", "127.77.0.")

    def disconnect(self, id: int) -> None:
        assert done([*self.enter(id), "ip", "link", "set", "eth0", "down"])

    def remove(self) -> None:
        """A namespace takes its interfaces with it."""
        while self._made:
            done(["ip", "netns", "del", self._made.pop()])

    def _connect(self) -> bool:
        switch = f"{self._name}-switch"
        if not (
            self._add(switch)
            and self._ip(switch, "link add switch type bridge")
            and self._up(switch, "switch")
        ):
            return False
        return all(self._attach(id, switch) for id in IDS)

    def _attach(self, id: int, switch: str) -> bool:
        host = f"{self._name}-{id}"
        return (
            self._add(host)
            and self._ip(host, f"link add eth0 type veth peer name port{id} netns {switch}")
            and self._ip(switch, f"link set port{id} master switch")
            and self._ip(host, f"address add 10.0.0.{id}/24 dev eth0")
            and self._up(switch, f"port{id}")
            and self._up(host, "eth0")
            and self._up(host, "lo")
        )

    def _add(self, name: str) -> bool:
        is_added = done(["ip", "netns", "add", name])
        if is_added:
            self._made.append(name)
        return is_added

    def _ip(self, name: str, words: str) -> bool:
        return done(["ip", "-n", name, *words.split()])

    def _up(self, name: str, interface: str) -> bool:
        return self._ip(name, f"link set {interface} up")
