"""`totora run --probe`: a real request decides whether the command works."""

import asyncio
from contextlib import closing

import click
import pytest

from support.ports import free_addresses
from support.waiting import eventually, run
from totora.cli.supervision import server_probe, server_watch
from totora.cli.supervision.server_probe import Failure, ServerProbe
from totora.cli.supervision.server_watch import ServerWatch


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
        (b"HTTP/1.1 204 No Content\r\n\r\n", None),
        (b"HTTP/1.0 301 Moved\r\n\r\n", "HTTP status 301"),
        (
            b"HTTP/1.1 301 Moved\r\nlocation: https://shop/up\r\n\r\n",
            "HTTP status 301, a redirect to https://shop/up: exempt this page from redirects",
        ),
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
            failure = await ServerProbe.parse(f"http://{host}:{port}/up?full=1").failure()
            assert failure == (problem and Failure(problem, is_timeout=response is None))

    run(scenario())
    assert all(request.startswith(b"GET /up?full=1 HTTP/1.1\r\nHost: ") for request in requests)


RESULTS = {"ok": None, "error": Failure("HTTP status 500"), "timeout": Failure("no answer", is_timeout=True)}


@pytest.mark.parametrize(
    ("results", "expected"),
    [
        ("error ok error error ok error error error ok", "down up up up up up up down up"),
        ("timeout ok timeout timeout timeout timeout ok", "down up late late late late up"),
        ("ok error error error timeout ok timeout", "up up up down down up late"),
    ],
)
def test_state_after_each_probe_is_the_same_in_each_run_of_the_command(results, expected, monkeypatch):
    monkeypatch.setattr(server_watch, "PROBE_EVERY_S", 0)
    left = []
    states = []

    class Probe:
        async def failure(self):
            states.append("down" if watch.state.problem else "late" if watch.state.delay else "up")
            return RESULTS[left.pop(0)] if left else await asyncio.Future()

    async def command(_):
        await eventually("all results are used", lambda: len(states) > len(results.split()))
        return 0

    watch = ServerWatch(command, 0, Probe(), restarts=False)
    for _ in range(2):
        left[:] = results.split()
        states.clear()
        run(watch._run_once(None))
        assert states == ["down", *expected.split()]
