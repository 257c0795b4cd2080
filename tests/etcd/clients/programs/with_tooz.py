"""Uses locks and groups of tooz, OpenStack's library for coordination, through etcd's JSON API. Arguments: HOST PORT."""

import sys
from importlib import import_module
from typing import Any


def main(host: str, port: str) -> None:
    coordination: Any = import_module("tooz.coordination")  # See with_etcd3gw.py.
    url = f"etcd3+http://{host}:{port}"
    ann = coordination.get_coordinator(url, b"ann")
    bob = coordination.get_coordinator(url, b"bob")
    ann.start(start_heart=True)
    bob.start(start_heart=True)

    lock, same = ann.get_lock(b"tooz-lock"), bob.get_lock(b"tooz-lock")
    assert lock.acquire()
    assert not same.acquire(blocking=False), "ann holds it"
    assert lock.heartbeat()
    assert lock.release()
    assert same.acquire(blocking=False)
    assert same.release()

    ann.create_group(b"workers").get()
    assert b"workers" in ann.get_groups().get()
    ann.join_group(b"workers", capabilities={"size": 1}).get()
    bob.join_group(b"workers").get()
    assert ann.get_members(b"workers").get() == {b"ann", b"bob"}
    assert bob.get_member_capabilities(b"workers", b"ann").get() == {"size": 1}
    bob.leave_group(b"workers").get()
    assert ann.get_members(b"workers").get() == {b"ann"}
    ann.leave_group(b"workers").get()
    ann.delete_group(b"workers").get()
    assert b"workers" not in ann.get_groups().get()
    bob.stop()
    ann.stop()


if __name__ == "__main__":
    main(*sys.argv[1:])
