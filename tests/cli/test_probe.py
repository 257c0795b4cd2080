"""`totora run --probe`: a real request decides whether the command works."""

import asyncio
from contextlib import closing

import click
import pytest

from support.ports import free_addresses
from support.waiting import eventually, run
from totora.cli.support import server_probe, server_watch
from totora.cli.support.server_probe import ServerProbe
from totora.cli.support.server_watch import ServerWatch


@pytest.mark.parametrize(
    "url",
    [
        "127.0.0.1:80",
        "https://a/",
        "http:///path",
        "http://a:0/",
        "http://a:b/",
        "http://a/b c",
        "http://u@a/",
    ],
)
def test_wrong_url_is_refused(url):
    with pytest.raises(click.BadParameter, match="is not a URL like"):
        ServerProbe.parse(url)


@pytest.mark.parametrize(
    ("response", "problem"),
    [
        (b"HTTP/1.1 200 OK\r\n\r\nok", None),
        (b"HTTP/1.0 301 Moved\r\n\r\n", None),
        (b"HTTP/1.1 404 Not Found\r\n\r\n", "HTTP status 404"),
        (b"HTTP/1.1 500 Error\r\n\r\n", "HTTP status 500"),
        (b"", "no HTTP response"),
        (None, "no answer within 0.1 s"),
    ],
)
def test_only_a_successful_response_passes(response, problem, monkeypatch):
    if response is None:
        monkeypatch.setattr(server_probe, "TIMEOUT_S", 0.1)
    requests = []

    async def answer(reader, writer):
        with closing(writer):
            requests.append(await reader.readuntil(b"\r\n\r\n"))
            writer.write(await reader.read() if response is None else response)

    async def scenario():
        host, port = free_addresses(1)[1]
        async with await asyncio.start_server(answer, host, port):
            assert await ServerProbe.parse(f"http://{host}:{port}/up?full=1").problem() == problem

    run(scenario())
    assert all(request.startswith(b"GET /up?full=1 HTTP/1.1\r\nHost: ") for request in requests)


def test_host_is_ready_from_the_first_success_until_three_failures_in_a_row(monkeypatch):
    monkeypatch.setattr(server_watch, "PROBE_EVERY_S", 0)
    results = ["down", None, "down", "down", None, "down", "down", "down", None]
    was_ready = []

    class Probe:
        async def problem(self):
            was_ready.append(watch.state.problem is None)
            return results.pop(0) if results else await asyncio.Future()

    async def command(_):
        await eventually("all results are used", lambda: len(was_ready) == 10)
        return 0

    watch = ServerWatch(command, 0, Probe(), restarts=False)
    run(watch._run_once(None))
    assert was_ready == [False, False, True, True, True, True, True, True, False, True]
