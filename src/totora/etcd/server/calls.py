"""`Calls`: counts the calls of each method, their results and their durations."""

from collections import Counter
from collections.abc import Iterator
from functools import partial
from typing import Final

from ...http.exchange import Exchange
from ...ports import Clock
from ...raft.node.health.measures import Histogram
from ...raft.node.health.metrics import Metric, Sample, buckets, counter
from ..wire.status import Code
from .methods import METHODS, Method

_STREAMS: Final = {
    ("Watch", "Watch"): "bidi_stream",
    ("Lease", "LeaseKeepAlive"): "bidi_stream",
    ("Maintenance", "Snapshot"): "server_stream",
    ("Election", "Observe"): "server_stream",
    ("Health", "Watch"): "server_stream",
}

_WAITING: Final = frozenset(("Lock", "Campaign"))
"""Methods that wait for other clients. Their durations would fire etcd's alert about slow requests."""

_CODE_NAMES: Final[dict[int, str]] = {
    code: "OK" if code is Code.OK else code.name.title().replace("_", "") for code in Code
}


class _Counts:
    """The calls of one method.

    handled: by status code.
    """

    def __init__(self, method: Method) -> None:
        self.labels: Final = {
            "grpc_method": method.name,
            "grpc_service": f"{method.package}.{method.service}",
            "grpc_type": _STREAMS.get((method.service, method.name), "unary"),
        }
        self.started = 0
        # Report the count for OK even while it is 0, because dashboards subtract the ended streams from the started
        # ones.
        self.handled: Final = Counter[int]({Code.OK: 0})
        self.durations: Final = Histogram()


class Calls:
    """The calls of a member's clients since its start. As in etcd, those over JSON count as calls of gRPC.

    received_bytes, sent_bytes: the size of their messages, as Protocol Buffers.
    """

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._counts = {(method.service, method.name): _Counts(method) for method in METHODS}
        self.received_bytes = self.sent_bytes = 0

    def begin(self, method: Method, exchange: Exchange) -> None:
        """Count a call. Its handler sets `exchange.outcome` to the status code, unless the client goes first."""
        counts = self._counts[method.service, method.name]
        counts.started += 1
        exchange.when_over(partial(self._end, counts, self._clock.now_ns()))

    def _end(self, counts: _Counts, began_ns: int, code: int | None) -> None:
        counts.handled[Code.CANCELED if code is None else code] += 1
        counts.durations.add((self._clock.now_ns() - began_ns) / 1e9)

    def metrics(self) -> Iterator[Metric]:
        methods = self._counts.values()
        started = (Sample(each.started, each.labels, "_total") for each in methods)
        yield Metric("grpc_server_started", "counter", "Calls that have begun.", tuple(started))
        handled = (
            Sample(count, {"grpc_code": _CODE_NAMES[code], **each.labels}, "_total")
            for each in methods
            for code, count in sorted(each.handled.items())
        )
        yield Metric("grpc_server_handled", "counter", "Calls that have ended, by status.", tuple(handled))
        timed = (each for each in methods if each.started and each.labels["grpc_method"] not in _WAITING)
        durations = (sample for each in timed for sample in buckets(each.durations, each.labels))
        yield Metric("grpc_server_handling_seconds", "histogram", "Duration of calls.", tuple(durations))
        yield counter("etcd_network_client_grpc_received_bytes", "Size of requests.", self.received_bytes)
        yield counter("etcd_network_client_grpc_sent_bytes", "Size of responses.", self.sent_bytes)
