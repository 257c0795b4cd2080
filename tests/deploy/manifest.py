"""`deploy/kubernetes.yaml`, and what a kubelet would make of it."""

import re
import shlex

import yaml

from tests.deploy.page import DEPLOY
from tests.machinery.pages import block, guide, patched

STEPS = guide("discovery")
PLAIN = (DEPLOY / "kubernetes.yaml").read_text()
WITH_TLS = patched(PLAIN, block(STEPS, "diff", "TOTORA_TLS_CA"))
(CREATE_CERTIFICATES,) = re.findall("`(totora certs .*?)`", STEPS)
CREATE_SECRET = block(STEPS, "sh", "create secret")
SECRET = {
    name or path: f"certs/{path}"
    for name, path in re.findall(r"(?:(raft[^=,]+)=)?certs/([\w.-]+)", CREATE_SECRET)
}
"""The source of each file in the Secret."""

MOUNT_SECRET = "mkdir secret; " + "; ".join(f"cp {path} secret/{name}" for name, path in SECRET.items())


class Pod:
    """The pod with this name in the text of a manifest. The folder `secret` stands for the mounted Secret."""

    def __init__(self, manifest, name):
        objects = {each["kind"]: each for each in yaml.safe_load_all(manifest)}
        self._name, self._config = name, objects["ConfigMap"]
        self.spec = objects["Deployment" if name == "admin" else "StatefulSet"]["spec"]["template"]["spec"]
        (self.main,) = self.spec["containers"]

    def exports(self, container):
        """A line of a shell that sets the variables of this container."""
        assert {"configMapRef": self._config["metadata"]} in container["envFrom"]
        variables = dict(self._config["data"])
        for each in container.get("env", []):
            if each.get("valueFrom") == {"fieldRef": {"fieldPath": "metadata.name"}}:
                variables[each["name"]] = self._name
            else:
                variables[each["name"]] = re.sub(
                    r"\$\((\w+)\)", lambda found: variables[found[1]], each["value"]
                )
        line = shlex.join(["export", *map("=".join, variables.items())])
        secrets = {each["name"]: each.get("secret", {}).get("secretName") for each in self.spec["volumes"]}
        for mount in container["volumeMounts"]:
            if f"generic {secrets.get(mount['name'])} " in CREATE_SECRET:
                line = line.replace(f"={mount['mountPath']}/", "=secret/")
        return line + "\n"

    def script(self):
        """Run the containers one after the other. The last one replaces the shell."""
        return "".join(
            f"{self.exports(each)}{'exec ' * (each is self.main)}{shlex.join(each['command'] + each.get('args', []))}\n"
            for each in (*self.spec.get("initContainers", []), self.main)
        )
