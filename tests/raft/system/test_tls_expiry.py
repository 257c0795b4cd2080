"""Every certificate that a process uses is watched, and a failed reload is tried again."""

import asyncio
import errno
import os
import time
from collections import Counter
from contextlib import AsyncExitStack

import pytest
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import ec

from support.ports import free_addresses
from support.waiting import eventually, run
from tests.machinery.expiring import ROLES, Files, made
from tests.machinery.logs import events
from totora import Client, Node
from totora.etcd import Etcd
from totora.monitoring import Monitor
from totora.raft.system import expiry
from totora.raft.system.certificate_fields import read_certificate
from totora.raft.system.tls import current_context


def warned(caplog):
    records = (record.__dict__ for record in caplog.records)
    return [each["fields"]["names"] for each in records if each.get("event") == "certificate_expires"]


@pytest.mark.slow
@pytest.mark.parametrize("old", [*ROLES, None])
def test_each_certificate_is_watched_until_it_is_renewed(old, tmp_path, caplog, monkeypatch):
    """The connections of the peers and the client stay open, with the old certificates."""
    monkeypatch.setattr(expiry, "CHECK_EVERY_S", 0.01)
    monkeypatch.setattr(expiry, "WARN_EVERY_S", 0.01)
    files, checks = Files(tmp_path, old), Counter()

    def counted(context):
        checks[context] += 1
        return current_context(context)

    monkeypatch.setattr(expiry, "current_context", counted)

    async def scenario():
        nodes = free_addresses(2)
        async with AsyncExitStack() as stack:
            for id in nodes:
                node = Node(
                    id, nodes, objects=[kv := Etcd()], tls=files.pair(f"node-{id}"), data_dir=":memory:"
                )
                await stack.enter_async_context(node)
            await stack.enter_async_context(kv.listen("127.0.0.1:0", tls=files.server("etcd")))
            await stack.enter_async_context(Monitor(node).listen("127.0.0.1:0", tls=files.server("http")))
            client = await stack.enter_async_context(Client(nodes, tls=files.pair("client")[1]))
            await client.members.list()
            if old is not None:
                await eventually("repeated warnings", lambda: len(warned(caplog)) > 20)
            assert {names.removeprefix("the CA ").split()[0] for names in warned(caplog)} == {old} - {None}
            status = node.status()
            assert bool(status.faults) == (old is not None)
            assert all(f"{old}" in each and each.endswith("renew it") for each in status.faults)
            assert status.stopping is None
            assert (await Monitor(node).answer("GET", "/readyz", {})).status == 200
            assert days_left(node) == (100 if old is None else 1)
            files.write()
            caplog.clear()
            before = checks.copy()
            await eventually(
                "further checks", lambda: all(checks[each] > before[each] + 5 for each in before)
            )
            assert warned(caplog) == []
            assert (node.status().faults, days_left(node)) == ((), 100)
        assert expiry.certificates_in_use() == []

    run(scenario())


def days_left(node):
    (metric,) = (each for each in node.metrics() if "certificate_expiry" in each.name)
    return round((metric.samples[0].value - time.time()) / 86_400)


@pytest.mark.slow
def test_files_that_would_prevent_the_next_start_are_a_fault(tmp_path, monkeypatch):
    monkeypatch.setattr(expiry, "CHECK_EVERY_S", 0.01)
    files = Files(tmp_path)

    async def scenario():
        async with Node(
            1, free_addresses(1), entry_type=str, tls=files.pair("node-1"), data_dir=":memory:"
        ) as node:
            (tmp_path / "node-1").write_text("cut off")
            await eventually("a fault", lambda: "would not start again" in str(node.status().faults))
            assert len(node.status().faults) == 1
            files.write()
            await eventually("it ends", lambda: not node.status().faults)

    run(scenario())


def warnings_about(context, caplog):
    async def scenario():
        watch = expiry.CertificateWatch(asyncio.get_running_loop(), [context, context])
        watch.hold()
        watch.release()

    run(scenario())
    return warned(caplog)


@pytest.mark.slow
@pytest.mark.parametrize(("old", "expected"), [("etcd", ["etcd"]), ("ca", ["the CA ca"]), (None, [])])
def test_context_of_the_user_is_watched(old, expected, tmp_path, caplog):
    assert warnings_about(Files(tmp_path, old).own_context("etcd"), caplog) == expected


def test_old_copy_of_a_renewed_ca_is_no_reason_to_warn(tmp_path, caplog):
    files = Files(tmp_path)
    files.ca.write_bytes(files.pem("ca", "ca", is_old=True) + files.ca.read_bytes())
    assert warnings_about(files.pair("client")[1], caplog) == []


def test_of_a_large_bundle_only_the_own_ca_is_watched(tmp_path, caplog):
    files = Files(tmp_path, "ca")
    others = (files.pem(f"other-{number}", "ca", is_old=True) for number in range(expiry.AUTHORITIES_MAX))
    files.ca.write_bytes(b"".join(others) + files.ca.read_bytes())
    assert warnings_about(files.pair("client")[1], caplog) == ["the CA ca"]


@pytest.mark.parametrize("days", [(-20_000, 1), (-1, 20_000), (0, 2_000_000)])
def test_dates_are_read_in_both_formats(days):
    """Years from 2050 on have four digits. Any other data gives None or a certificate, and no error."""
    certificate = made("Zürich", "ca", ec.generate_private_key(ec.SECP256R1()), is_ca=True, days=days)
    data = certificate.public_bytes(serialization.Encoding.DER)
    found = read_certificate(data)
    dates = certificate.not_valid_before_utc.timestamp(), certificate.not_valid_after_utc.timestamp()
    assert (found.name, found.begins_s, found.ends_s) == ("Zürich", *dates)
    for at in range(len(data)):
        assert read_certificate(data[:at]) is None
        read_certificate(data[:at] + b"\xff" + data[at + 1 :])


@pytest.mark.slow
@pytest.mark.parametrize("number", [errno.EMFILE, errno.EACCES, errno.EIO])
@pytest.mark.parametrize("step", ["open", "stat", "load_cert_chain", "load_verify_locations"])
def test_failed_reload_is_tried_again(step, number, tmp_path, monkeypatch, caplog):
    """The files do not change again after the error."""

    def fail(*_, **__):
        raise OSError(number, os.strerror(number))

    files = Files(tmp_path)
    server, _ = files.pair("node-1")
    (tmp_path / "new").write_bytes((tmp_path / "node-2").read_bytes())
    (tmp_path / "new").replace(tmp_path / "node-1")
    with monkeypatch.context() as patch:
        patch.setattr({"open": "builtins.open", "stat": "os.stat"}.get(step, f"ssl.SSLContext.{step}"), fail)
        during = [current_context(server) for _ in range(3)]
    if step != "stat":
        assert during == [server] * 3
        assert events(caplog) == ["certificate_not_renewed"]
    assert current_context(server) is current_context(server) is not server
