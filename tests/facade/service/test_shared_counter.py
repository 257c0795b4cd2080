"""Processes with threads, forks, interrupts and TLS share a counter while leaders are paused and killed."""

import os
import signal
import subprocess
import sys
from contextlib import ExitStack

import msgspec
import pytest
import trustme

from support.ports import free_addresses
from support.waiting import HANG_S, eventually_in_thread
from tests.facade.service.counting import Record
from tests.machinery.pages import ROOT
from totora import Client, Settings, tls_contexts
from totora.objects import Counter
from totora.trace.history.linearizability import check_history
from totora.trace.history.operations import Operation
from totora.types import format_address

CALLS_PER_PHASE = 300


def history_of(records, total):
    """An addition that returned n is a swap of n - 1 for n.

    Each number that no call returned must come from an interrupted addition of its own. The earliest of those get the lowest
    numbers, which is the most lenient choice, because they may take effect at any later time.
    """
    returned = {each.value for each in records if each.adds}
    missing = [number for number in range(1, total + 1) if number not in returned]
    interrupted = sorted(each.call_ns for each in records if each.adds and each.value is None)
    assert len(missing) <= len(interrupted), "an addition has counted twice"
    for number, call_ns in zip(missing, interrupted, strict=False):
        value = [number - 1 or None, number]
        yield Operation(client=0, op="cas", key="n", value=value, status="unknown", call_ns=call_ns)
    for each in records:
        if each.value is not None:
            op, value = (
                ("cas", [each.value - 1 or None, each.value]) if each.adds else ("get", each.value or None)
            )
            times = {"call_ns": each.call_ns, "return_ns": each.return_ns}
            yield Operation(client=0, op=op, key="n", value=value, status="ok", **times)


@pytest.mark.parametrize(
    ("results", "is_linearizable"), [([1, None, 3], True), ([1, 1, None, 3], False), ([2, 1, 3], False)]
)
def test_history_shows_repeated_and_reordered_additions(results, is_linearizable):
    records = [Record(True, 10 * at, True, 10 * at + 5, value) for at, value in enumerate(results)]
    assert check_history(history_of(records, 3)).ok == is_linearizable


@pytest.mark.slow
def test_history_is_linearizable(tmp_path):
    authority, nodes, counter = trustme.CA(), free_addresses(3), Counter()
    ca, listed = str(tmp_path / "ca.pem"), ",".join(f"{id}={format_address(at)}" for id, at in nodes.items())
    authority.cert_pem.write_to_path(ca)
    for name in ("client", *(f"node-{id}" for id in nodes)):
        authority.issue_cert(name).private_key_and_cert_chain_pem.write_to_path(str(tmp_path / name))

    def start(name, *words):
        own = str(tmp_path / name)
        variables = {
            "TOTORA_NODES": listed,
            "TOTORA_TLS_CERT": own,
            "TOTORA_TLS_KEY": own,
            "TOTORA_TLS_CA": ca,
        }
        command = [sys.executable, "-m", "tests.facade.service.counting", *map(str, words)]
        process = subprocess.Popen(
            command, cwd=ROOT, env=os.environ | variables, stdin=subprocess.PIPE, process_group=0
        )
        stack.enter_context(process)
        stack.callback(lambda: process.poll() is None and os.killpg(process.pid, signal.SIGKILL))
        return process

    def start_node(id):
        return start(f"node-{id}", "node", id, tmp_path / f"data-{id}")

    def leader():
        statuses = client.wait(client.statuses)
        return next((id for id, each in statuses.items() if getattr(each, "role", None) == "leader"), None)

    def let_workers_count():
        goal = counter.get.wait() + CALLS_PER_PHASE
        eventually_in_thread("the workers count", lambda: counter.get.wait() >= goal)

    with ExitStack() as stack:
        running = {id: start_node(id) for id in nodes}
        workers = [start("client", "worker", tmp_path) for _ in range(2)]
        tls = tls_contexts(tmp_path / "client", tmp_path / "client", ca)[1]
        settings = Settings(request_timeout_s=HANG_S)
        client = stack.enter_context(Client(nodes, objects=[counter], tls=tls, settings=settings))
        let_workers_count()
        for fault in "pause", "kill", "pause", "kill":
            id = eventually_in_thread("a node leads", leader)
            running[id].send_signal(signal.SIGSTOP if fault == "pause" else signal.SIGKILL)
            let_workers_count()
            if fault == "pause":
                running[id].send_signal(signal.SIGCONT)
            else:
                running[id].wait()
                running[id] = start_node(id)
            let_workers_count()
        (tmp_path / "stop").touch()
        assert [each.wait(HANG_S) for each in workers] == [0, 0]
        total = counter.get.wait()
    files = list(tmp_path.glob("*.json"))
    records = [each for file in files for each in msgspec.json.decode(file.read_bytes(), type=list[Record])]
    assert len(files) == 4
    assert sum(each.is_lent for each in records) > CALLS_PER_PHASE
    assert any(each.value is None for each in records)
    assert max(each.value or 0 for each in records) <= total
    verdict = check_history(history_of(records, total))
    assert verdict.ok, verdict
