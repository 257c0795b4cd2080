"""Local reads in the commands of `totora run`."""

import signal
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress
from http.client import HTTPConnection

import pytest

from support.ports import HOST, free_addresses
from support.processes import Processes
from support.waiting import HANG_S, eventually_in_thread
from tests.cli.shell import TOTORA, totora

pytestmark = pytest.mark.slow

SERVERS = {
    "gunicorn": "--id 1 --nodes 1={host}:{node} -- {python} -m gunicorn --preload --threads 2 -b {host}:{port} {web}:wsgi",
    "uvicorn": "--dev -- {python} -m uvicorn --host {host} --port {port} {web}:asgi",
}


@pytest.mark.parametrize("server", SERVERS)
def test_only_get_requests_of_django_read_a_snapshot(server, tmp_path):
    (_, node), (_, port) = free_addresses(2).values()
    names = {"host": HOST, "node": node, "port": port, "python": sys.executable, "web": f"{__package__}.web"}
    words = [word.format(**names) for word in SERVERS[server].split()]

    def number_at(method, path="/"):
        processes.assert_running(1)
        with suppress(ConnectionError), closing(HTTPConnection(HOST, port, timeout=HANG_S)) as connection:
            connection.request(method, path)
            return int(connection.getresponse().read())

    with Processes(tmp_path) as processes:
        processes.start(
            1, [*TOTORA, "run", "totora.django:service", "--data", str(tmp_path / "data"), *words]
        )
        try:
            eventually_in_thread("a page is local", lambda: number_at("GET") == 0, every_s=0.1)
            eventually_in_thread("only the rowid needs the turn", lambda: number_at("GET", "/?rowid=1") == 1)
            assert number_at("POST") == 2
            # The guide's remedy for a GET that writes lets none of them fail.
            with ThreadPoolExecutor(4) as threads:
                assert sorted(threads.map(number_at, ["GET"] * 12, ["/1"] * 12)) == list(range(1, 13))
        finally:
            processes.kill(1, signal.SIGTERM)


def test_worker_cannot_write_the_index_of_the_wal_and_no_child_reads_without_locks():
    ended = totora(
        "run", "totora.sqlite.default:service", "--dev", "--", sys.executable, "-m", f"{__package__}.forks"
    )
    assert "found: ['r--s'] True False True" in ended.lines, ended
