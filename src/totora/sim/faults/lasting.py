"""Faults that one node keeps until the end of a run, for the workload `lasting`.

The faults of bandwidth and MTU are also registered as ordinary kinds, which users can select by name.
"""

from collections.abc import Callable
from functools import partial
from typing import Any, Final

from ..env.clock import MS
from ..env.worker import WORK_NS
from ..world import Host
from .injector import Direction, Injector, Undo, node_fault

NARROW_BYTES_PER_S: Final = 4_000
MTU_BYTES: Final = 1_300

type Impair = Callable[[Injector, Host], Undo]
"""A function that gives a node a fault, and returns the function that ends it."""


def _outward(host: Host) -> list[Direction]:
    return [(host.name, other.name) for other in host.world.hosts.values() if other is not host]


def _inward(host: Host) -> list[Direction]:
    return [(target, source) for source, target in _outward(host)]


def _both(host: Host) -> list[Direction]:
    """Return the outgoing and the incoming direction between a host and each of its peers, peer by peer."""
    return [each for pair in zip(_outward(host), _inward(host), strict=True) for each in pair]


def _lines(directions: Callable[[Host], list[Direction]], field: str, value: Any) -> Impair:
    """Return a fault that sets a field of `Link` in these directions."""

    def impair(injector: Injector, host: Host) -> Undo:
        def undo() -> None:
            for direction in directions(host):
                host.world.network.restore(*direction)

        for direction in directions(host):
            setattr(host.world.network.link(*direction), field, value)
        return undo

    return impair


def _slow_disk(injector: Injector, host: Host) -> Undo:
    host.writer.delay_ns = 500 * MS, 700 * MS
    return partial(setattr, host.writer, "delay_ns", WORK_NS)


def _stalled_disk(injector: Injector, host: Host) -> Undo:
    host.writer.stall()
    return host.writer.resume


def _pause(injector: Injector, host: Host) -> Undo:
    host.pause()
    return host.resume


def _power(injector: Injector, host: Host) -> Undo:
    host.lose_power()
    return partial(injector.start, host)


def _stuck_download(injector: Injector, host: Host) -> Undo:
    """Isolate a node until it needs a snapshot, and block the streams that carry entries and snapshots to it."""
    host.world.loop.call_later_ns(12_000 * MS, injector.isolate(host))
    return host.world.network.stall_bulk(host.name)


STEADY: Final[dict[str, Impair]] = {
    "narrow-upload": _lines(_outward, "bytes_per_s", NARROW_BYTES_PER_S),
    "narrow-download": _lines(_inward, "bytes_per_s", NARROW_BYTES_PER_S),
    "mtu-upload": _lines(_outward, "mtu_bytes", MTU_BYTES),
    "mtu-download": _lines(_inward, "mtu_bytes", MTU_BYTES),
    "distant": _lines(_both, "delay_ns", (400 * MS, 400 * MS)),
    "loss": _lines(_both, "loss", 0.33),
    "receives-nothing": lambda injector, host: injector.cut(_inward(host)),
    "sends-nothing": lambda injector, host: injector.cut(_outward(host)),
    "hold": lambda injector, host: injector.hold(_outward(host)),
    "cut": lambda injector, host: injector.cut(_both(host)[:2]),
    "reaches-one": lambda injector, host: injector.cut(_both(host)[2:]),
    "ping-only": lambda injector, host: host.world.network.stall_bulk(host.name),
    "stuck-download": _stuck_download,
    "slow-disk": _slow_disk,
    "stalled-disk": _stalled_disk,
}
"""Faults that last without a break."""

RECURRING: Final[dict[str, Impair]] = {
    "flapping": Injector.isolate,
    "disk-stalls": _stalled_disk,
    "pauses": _pause,
    "power-losses": _power,
}
"""Faults that come and go. In between, the node looks healthy."""


def _register(name: str, about: str) -> None:
    def inject(injector: Injector, host: Host, rng: object) -> Undo:
        return STEADY[name](injector, host)

    inject.__doc__ = f"{about} Only if it is named."
    node_fault(name, (10_000, 60_000), is_default=False)(inject)


_register("narrow-upload", "A node's streams to other nodes carry 4 KB per second.")
_register("narrow-download", "The streams of other nodes to a node carry 4 KB per second.")
_register("mtu-upload", "A wrong MTU drops the large packets from a node to the others.")
_register("mtu-download", "A wrong MTU drops the large packets from the others to a node.")
