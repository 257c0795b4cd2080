"""The booking service with three nodes and two web servers, while leaders and a web server are killed."""

import json
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager
from http.client import HTTPConnection
from itertools import islice

import pytest

from support.ports import free_addresses
from support.waiting import HANG_S, eventually_in_thread
from tests.cli.shell import running_cluster
from tests.examples.process import Process

pytestmark = pytest.mark.slow

SEATS = 12


class Server:
    def __init__(self, folder, node_list):
        self.host, self.port = free_addresses(1)[1]
        words = "uvicorn", "examples.booking_service:app", f"--host={self.host}", f"--port={self.port}"
        self.process = Process(folder / f"server-{self.port}", *words, TOTORA_NODES=node_list)

    @contextmanager
    def request(self, method, path, body=None, headers=()):
        with closing(HTTPConnection(self.host, self.port, timeout=HANG_S)) as connection:
            connection.request(method, path, body, {"Content-Type": "application/json", **dict(headers)})
            with connection.getresponse() as response:
                yield response

    def post(self, path, body=None, headers=()):
        """The status and the body. The request is repeated while the server asks for that."""

        def attempt():
            with self.request("POST", path, json.dumps(body), headers) as response:
                return None if response.getheader("Retry-After") else (response.status, json.load(response))

        return eventually_in_thread("the server answers", attempt)

    def hold(self, seat, key, **more):
        return self.post("/bookings", {"seat": seat, **more}, {"Idempotency-Key": key})

    @contextmanager
    def events(self, after=None):
        headers = {} if after is None else {"Last-Event-ID": str(after)}
        with self.request("GET", "/events", headers=headers) as response:
            assert response.status == 200
            yield events_of(response)


def events_of(response):
    """The name, the ID and the data of each server-sent event."""
    fields, pings = {}, 0
    for line in response:
        name, _, value = line.decode().strip().partition(": ")
        fields[name] = value
        pings += line.startswith(b":")
        assert pings < HANG_S / 15, "never: the next event"  # FastAPI sends a comment after 15 idle seconds.
        if line == b"\n" and "id" in fields:
            yield fields["event"], int(fields["id"]), json.loads(fields["data"])
            fields, pings = {}, 0


def by_seat(bookings):
    return sorted(bookings, key=lambda booking: booking["seat"])


def book_during_failover(cluster, servers, row):
    """Two customers want each seat, and send their request to both servers. Returns the confirmed bookings."""
    seats = [f"{row}{number}" for number in range(1, SEATS + 1)]
    leader, term = cluster.leader()
    with ThreadPoolExecutor(8) as pool:
        requests = {
            (seat, name): [pool.submit(server.hold, seat, f"{name} {seat}") for server in servers]
            for seat in seats
            for name in ("ann", "bob")
        }
        requests[seats[0], "ann"][0].result()
        assert servers[0].hold(f"{row}99", row, hold_s=2)[0] == 201
        cluster.kill(leader)
    cluster.leader(not_in_term=term)
    cluster.start(leader)
    for first, second in requests.values():
        assert first.result() == second.result()
    confirmed = []
    for seat in seats:
        answers = dict(requests[seat, name][0].result() for name in ("ann", "bob"))
        assert answers.keys() == {201, 409}
        confirmed.append(answers[201] | {"status": "confirmed"})
        assert servers[1].post(f"/bookings/{answers[201]['id']}/confirm") == (200, confirmed[-1])
    return confirmed


def test_bookings_and_events_survive_kills(tmp_path):
    with ExitStack() as stack:
        options = ["examples.booking_service:service"]
        cluster = stack.enter_context(running_cluster(tmp_path, options=options, command="run"))
        servers = []
        for _ in range(2):
            servers.append(Server(tmp_path, cluster.node_list))
            stack.callback(servers[-1].process.end)
        for server in servers:
            server.process.says("Uvicorn running")
        one, two = servers
        assert one.post(f"/bookings/{'0' * 32}/confirm")[0] == 404  # It has reached the cluster.
        stream = stack.enter_context(one.events())
        assert next(stream) == ("all", 0, [])

        confirmed, changes = [], []
        for row in "AB":
            confirmed += book_during_failover(cluster, servers, row)
            changes += islice(stream, 2 * (SEATS + 1))
            cluster.wait_until_replicated()

        first, last = changes[0][1], changes[-1][1]
        assert [each[:2] for each in changes] == [("change", id) for id in range(first, last + 1)]
        statuses = {}
        for _, _, booking in changes:
            statuses.setdefault(booking["seat"], []).append(booking["status"])
        expected = {booking["seat"]: ["held", "confirmed"] for booking in confirmed}
        assert statuses == expected | {seat: ["held", "expired"] for seat in ("A99", "B99")}

        one.process.end()
        resumed = stack.enter_context(two.events(after=changes[9][1]))
        assert list(islice(resumed, len(changes) - 10)) == changes[10:]

        # This position is not in the history.
        restarted = stack.enter_context(two.events(after=last + 1_000))
        name, position, current = next(restarted)
        assert (name, position, by_seat(current)) == ("all", last, by_seat(confirmed))
        status, booking = two.hold("A99", "after the expiry")
        assert status == 201
        assert next(resumed) == next(restarted) == ("change", last + 1, booking)
