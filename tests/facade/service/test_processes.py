"""A service in forked children, under gevent and pytest-xdist, and while its leader is killed."""

import multiprocessing
import os
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing

import pytest
import trustme

from support.ports import free_addresses
from support.waiting import HANG_S, eventually_in_thread
from tests.facade.service.shop import Shop
from tests.machinery.pages import ROOT, write_files
from totora import Node, tls_contexts
from totora.types import format_address

pytestmark = pytest.mark.slow

PROGRAMS = "tests.facade.service.programs"


def run_module(*arguments, cwd=ROOT, **variables):
    done = subprocess.run(
        [sys.executable, "-m", *arguments],
        cwd=cwd,
        env=os.environ | variables,
        capture_output=True,
        text=True,
        timeout=HANG_S,
        check=False,
    )
    assert done.returncode == 0, done.stdout + done.stderr
    assert "Traceback" not in done.stderr, done.stderr


@pytest.mark.parametrize("name", ["fork", "mirror_in_children", "gevent"])
def test_program(name):
    run_module(PROGRAMS, name)


@pytest.mark.parametrize("first_child", ["before", "within"])
@pytest.mark.parametrize("method", multiprocessing.get_all_start_methods())
def test_children_of_a_test_use_its_node(method, first_child):
    """With "forkserver", this fails if Python changes the private attribute that `child_processes` relies on."""
    real = f"1={format_address(free_addresses(1)[1])}"  # Nothing connects.
    run_module(PROGRAMS, "children_of_tests", method, first_child, TOTORA_NODES=real)


@pytest.mark.parametrize("name", ["leading_in_greenlets", "leading_in_a_child"])
def test_leadership_in_a_host_process(name):
    run_module(PROGRAMS, name)


@pytest.mark.parametrize("name", ["reentered", "greenlets_of_one_thread", "after_main_thread"])
def test_first_call_opens_one_client(name, shop):
    run_module(PROGRAMS, name)


@pytest.mark.parametrize("name", ["fork_then_gevent", "gevent_then_fork", "after_main_thread"])
def test_program_with_tls_and_hostname(name, tmp_path):
    authority, nodes = trustme.CA(), free_addresses(1)
    ca, own = str(tmp_path / "ca.pem"), str(tmp_path / "own.pem")
    authority.cert_pem.write_to_path(ca)
    authority.issue_cert("node-1").private_key_and_cert_chain_pem.write_to_path(own)
    files = {"TOTORA_TLS_CERT": own, "TOTORA_TLS_KEY": own, "TOTORA_TLS_CA": ca}
    with Node(1, nodes, objects=Shop().service.objects, tls=tls_contexts(own, own, ca), data_dir=":memory:"):
        run_module(PROGRAMS, name, TOTORA_NODES=f"1=localhost:{nodes[1][1]}", **files)


def test_interrupted_waiter_leaves_the_queue_at_exit(shop):
    with shop.locks.lock("a", ttl_s=3_600):
        run_module(PROGRAMS, "exit_while_waiting")
    assert shop.locks.lock("a").holders.wait() == []


def test_guide_with_xdist(tmp_path):
    write_files(tmp_path, "objects", only="bank.py")
    write_files(tmp_path, "testing")
    plugins = {"PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}
    run_module("pytest", "-p", "xdist.plugin", "-n2", "-Werror", "--basetemp=tmp", cwd=tmp_path, **plugins)


def test_killed_leader_fails_no_call(tmp_path):
    nodes = ",".join(f"{id}={format_address(address)}" for id, address in free_addresses(3).items())
    shop, processes = Shop(nodes=nodes), {}
    with ExitStack() as stack, closing(shop.service), ThreadPoolExecutor(4) as pool:
        for id in 1, 2, 3:
            command = [sys.executable, "-m", PROGRAMS, "node", str(id), nodes, str(tmp_path / str(id))]
            processes[id] = stack.enter_context(subprocess.Popen(command, cwd=ROOT, stdin=subprocess.PIPE))
            stack.callback(processes[id].kill)
        client = shop.seats.caller
        shop.work("first")
        eventually_in_thread(
            "all nodes follow",
            lambda: all(getattr(each, "leader", None) for each in client.wait(client.statuses).values()),
        )
        leader = client.wait(client.transfer)
        runs = [pool.submit(shop.work, str(n)) for n in range(20)]
        runs[0].result()
        processes[leader].kill()
        for each in runs:
            each.result()
        shop.check(21)
