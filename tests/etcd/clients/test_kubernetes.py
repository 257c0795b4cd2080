"""Kubernetes stores its objects in totora: they survive the loss of a server, and moves to etcd and back."""

import json
import threading
from contextlib import suppress
from http.client import HTTPException
from pathlib import Path
from typing import Any, Final

import pytest

from support.waiting import eventually_in_thread
from tests.etcd.clients.kubeadm import Kubeadm
from tests.etcd.clients.kubernetes import POLL_S, ControlPlane
from tests.etcd.clients.writer import Writer

pytestmark = pytest.mark.slow

MAPS: Final = "/api/v1/namespaces/shop/configmaps"

BOOKS: Final = {
    "apiVersion": "apiextensions.k8s.io/v1",
    "kind": "CustomResourceDefinition",
    "metadata": {"name": "books.example.com"},
    "spec": {
        "group": "example.com",
        "names": {"kind": "Book", "plural": "books"},
        "scope": "Namespaced",
        "versions": [
            {
                "name": "v1",
                "served": True,
                "storage": True,
                "schema": {
                    "openAPIV3Schema": {
                        "type": "object",
                        "properties": {
                            "spec": {"type": "object", "properties": {"title": {"type": "string"}}}
                        },
                    }
                },
            }
        ],
    },
}


def book(title: str) -> dict[str, Any]:
    return {
        "apiVersion": "example.com/v1",
        "kind": "Book",
        "metadata": {"name": "first", "namespace": "shop"},
        "spec": {"title": title},
    }


def test_kubernetes_stores_its_objects(tmp_path: Path) -> None:
    """Create objects of many kinds, kill the leader while objects are written, move to etcd and back, and delete all."""
    with Kubeadm(tmp_path, "totora") as cluster:
        control = ControlPlane(cluster, cluster.client_files, tmp_path)
        with control.running(), control.controllers():
            control.kubectl("create", "namespace", "shop")
            check_custom_resources(control)
            control.kubectl("--namespace=shop", "create", "deployment", "web", "--image=web", "--replicas=3")
            eventually_in_thread(
                "the deployment has pods",
                lambda: len(names(control, "/api/v1/namespaces/shop/pods")) == 3,
                every_s=POLL_S,
            )
            began = control.ask("GET", MAPS).content["metadata"]["resourceVersion"]
            seen: list[str] = []
            watching = threading.Thread(target=collect, args=(control, began, seen))
            watching.start()
            with Writer(lambda number: control.create(MAPS, f"map-{number}")) as writer:
                writer.wait_for_more(20)
                leader = cluster.wait_for_leader()
                cluster.kill(leader)
                writer.wait_for_more(20)
                cluster.start(leader)
                writer.wait_for_more(20)
            found = names(control, MAPS)
            assert {f"map-{number}" for number in writer.acknowledged} <= set(found)
            eventually_in_thread("the watch has seen all objects", lambda: set(found) <= {*seen, ROOT})
            assert len(seen) == len(set(seen)), "it has seen each object once"
            check_pages(control, found)
            assert 'success="false"' not in consistent_reads(control), "the cache is as new as the store"
            before = stored_objects(control)
        watching.join()

        cluster.move_to("etcd")
        with control.running():
            assert stored_objects(control) == before
            control.kubectl("--namespace=shop", "create", "secret", "generic", "key", "--from-literal=a=b")
            control.kubectl("--namespace=shop", "delete", "configmap", found[-1])
            before, former = stored_objects(control), before
            assert before != former

        cluster.move_to("totora")
        with control.running():
            assert stored_objects(control) == before
            with control.controllers():
                control.kubectl("delete", "namespace", "shop")
            assert control.ask("GET", "/api/v1/namespaces/shop").status == 404
            assert names(control, MAPS) == []


ROOT: Final = "kube-root-ca.crt"
"""A config map that kube-controller-manager creates in each namespace."""


def names(control: ControlPlane, path: str) -> list[str]:
    return [item["metadata"]["name"] for item in control.ask("GET", path).content["items"]]


def stored_objects(control: ControlPlane) -> list[dict[str, Any]]:
    """Objects that no controller changes, each with its UID and its resource version."""
    kinds = "configmaps,secrets,pods,books.example.com"
    eventually_in_thread(
        "kubectl can discover the type", lambda: "example.com" in control.read("/apis"), every_s=POLL_S
    )
    found = json.loads(control.kubectl("--namespace=shop", "get", kinds, "--output=json"))["items"]
    assert {"ConfigMap", "Pod", "Book"} <= {item["kind"] for item in found}
    return found


def collect(control: ControlPlane, began: str, seen: list[str]) -> None:
    """Add the names of new config maps to `seen`, until kube-apiserver ends."""
    with suppress(OSError, HTTPException):
        for change in control.watch(f"{MAPS}?resourceVersion={began}"):
            if change["type"] != "MODIFIED":
                assert change["type"] == "ADDED", change
                seen.append(change["object"]["metadata"]["name"])


def consistent_reads(control: ControlPlane) -> str:
    """The counters of reads that kube-apiserver answered from its cache, after it has asked the store for the progress."""
    lines = control.read("/metrics").splitlines()
    found = [line for line in lines if line.startswith("apiserver_watch_cache_consistent_read_total{")]
    assert found
    return "\n".join(found)


def check_custom_resources(control: ControlPlane) -> None:
    """Create a type of objects, and apply an object of it on the server."""
    control.kubectl("apply", "--server-side", "--filename=-", stdin=BOOKS)
    eventually_in_thread(
        "kubectl can discover the type", lambda: "example.com" in control.read("/apis"), every_s=POLL_S
    )
    # `kubectl wait` fails at once if the type has no conditions yet.
    eventually_in_thread(
        "the type has its conditions",
        lambda: '"Established"' in control.kubectl("get", "crd/books.example.com", "--output=json"),
        every_s=POLL_S,
    )
    control.kubectl("wait", "--for=condition=Established", "crd/books.example.com")
    apply = ("apply", "--server-side", "--filename=-")
    control.kubectl(*apply, stdin=book("Raft"))
    printed = control.kubectl(*apply, "--field-manager=other", stdin=book("Paxos"), code=1)
    assert "conflict" in printed
    control.kubectl(*apply, "--field-manager=other", "--force-conflicts", stdin=book("Paxos"))
    title = control.kubectl("--namespace=shop", "get", "books", "first", "--output=jsonpath={.spec.title}")
    assert title == "Paxos"


def check_pages(control: ControlPlane, expected: list[str]) -> None:
    """Read a list in two parts. After a compaction, the first part cannot be continued at the same revision."""
    first = control.ask("GET", f"{MAPS}?limit=10").content
    rest = f"{MAPS}?continue={first['metadata']['continue']}"
    second = control.ask("GET", rest).content
    assert [item["metadata"]["name"] for item in first["items"] + second["items"]] == expected
    control.kubectl("--namespace=shop", "annotate", "configmap", expected[0], "changed=yes")
    eventually_in_thread(
        "the revision is compacted", lambda: control.ask("GET", rest).status == 410, every_s=POLL_S
    )
