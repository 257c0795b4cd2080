"""Uses keys, leases, locks, transactions and watches through etcd3gw, a client of etcd's JSON API. Arguments: HOST PORT."""

import base64
import sys
from importlib import import_module
from typing import Any


def main(host: str, port: str) -> None:
    etcd3gw: Any = import_module("etcd3gw")  # It is not installed in the environment of the type checkers.
    client = etcd3gw.client(host=host, port=int(port), timeout=60)

    client.put("gw/pear", "green")
    client.put("gw/pear", "ripe")
    assert client.get("gw/pear") == [b"ripe"]
    ((value, metadata),) = client.get("gw/pear", metadata=True)
    assert (value, metadata["key"], metadata["version"]) == (b"ripe", b"gw/pear", "2")
    assert client.get("gw/none") == []
    assert client.create("gw/plum", "blue")
    assert not client.create("gw/plum", "red"), "it exists"
    assert client.replace("gw/plum", "blue", "eaten")
    assert not client.replace("gw/plum", "blue", "eaten"), "it has another value"
    assert [pair[0] for pair in client.get_prefix("gw/")] == [b"ripe", b"eaten"]
    found = client.get_prefix("gw/", sort_order="descend", sort_target="key")
    assert [pair[0] for pair in found] == [b"eaten", b"ripe"]

    key = base64.b64encode(b"gw/pear").decode()
    done = client.transaction(
        {
            "compare": [{"key": key, "result": "EQUAL", "target": "VERSION", "version": 2}],
            "success": [{"request_delete_range": {"key": key}}],
            "failure": [],
        }
    )
    assert done["succeeded"]
    assert done["responses"][0]["response_delete_range"]["deleted"] == "1"

    lease = client.lease(ttl=60)
    client.put("gw/leased", "1", lease=lease)
    assert lease.keys() == [b"gw/leased"]
    assert 0 < lease.ttl() <= 60
    assert lease.refresh() == 60
    assert lease.revoke()
    assert client.get("gw/leased") == []

    with client.lock("gw-lock", ttl=60) as lock:
        assert lock.is_acquired()
        assert not client.lock("gw-lock", ttl=60).acquire()
    assert not lock.is_acquired()

    events, cancel = client.watch_prefix(
        "gw/watched/", start_revision=int(client.status()["header"]["revision"]) + 1
    )
    client.put("gw/watched/1", "a")
    client.delete("gw/watched/1")
    first, second = next(events), next(events)
    assert (first["kv"]["key"], first["kv"]["value"]) == (b"gw/watched/1", b"a")
    assert second["type"] == "DELETE"
    cancel()

    assert len(client.members()) == 3
    assert client.delete_prefix("gw/")


if __name__ == "__main__":
    main(*sys.argv[1:])
