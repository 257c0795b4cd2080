"""`Overview`: describes a simulated cluster as text, with its nodes, its network and the last events."""

from collections import deque
from collections.abc import Callable, Mapping, Sequence
from typing import Any, Final

from ..trace.records import Crashed, Record, ServerState, Step
from ..trace.text import format_record, shorten
from ..types import Entry, NodeId
from .env.network import Link
from .world import Host, World

ENTRIES_SHOWN: Final = 6
EVENTS_SHOWN: Final = 12

CRASHES: Final = {"power": "lost power", "kill": "was killed", "stop": "was stopped"}


class Overview:
    """Collects the latest trace records of a cluster, to describe the cluster in error messages."""

    def __init__(self, world: World) -> None:
        self._world = world
        self._last: deque[Record] = deque(maxlen=EVENTS_SHOWN)
        self._states: dict[NodeId, ServerState] = {}
        self._crashes: dict[NodeId, str] = {}

    def add(self, record: Record) -> None:
        """Keep a record, unless it is a step that changes no state, such as a heartbeat."""
        if isinstance(record, Step):
            if record.state == self._states.get(record.node):
                return
            self._states[record.node] = record.state
        elif isinstance(record, Crashed):
            self._crashes[record.node] = CRASHES[record.how]
        self._last.append(record)

    def format(self, logs: Mapping[NodeId, Sequence[Entry[Any]]]) -> str:
        """Describe the cluster. logs: the committed entries of each running node."""
        rows = [["node", "role", "term", "leader", "committed", "log"]]
        rows += [self._row(host, logs.get(id, ())) for id, host in self._world.hosts.items()]
        widths = [max(map(len, column)) for column in zip(*rows, strict=True)]
        lines = ["  ".join(map(str.ljust, row, widths, strict=False)).rstrip() for row in rows]
        if cut := self._links(lambda link: link.cut):
            lines.append(f"cut: {cut}")
        if held := self._links(lambda link: link.held):
            lines.append(f"held: {held}")
        return "\n".join([*lines, "last events:", *(f"  {format_record(record)}" for record in self._last)])

    def _row(self, host: Host, log: Sequence[Entry[Any]]) -> list[str]:
        if not host.up:
            return [str(host.id), self._crashes.get(host.id, "is down"), "", "", "", ""]
        status = host.running.status()
        role = f"{status.role}, paused" if host.gate.paused else status.role
        leader = "-" if status.leader is None else str(status.leader)
        return [str(host.id), role, str(status.term), leader, str(status.commit_index), _values(log)]

    def _links(self, condition: Callable[[Link], bool]) -> str:
        hosts, link = self._world.hosts, self._world.network.link
        pairs = [
            (a, b) for a in hosts for b in hosts if a != b and condition(link(hosts[a].name, hosts[b].name))
        ]
        both = [f"{a} x {b}" for a, b in pairs if a < b and (b, a) in pairs]
        one_way = [f"{a} to {b}" for a, b in pairs if (b, a) not in pairs]
        return ", ".join(both + one_way)


def _values(log: Sequence[Entry[Any]]) -> str:
    shown = [shorten(repr(entry.value)) for entry in log[-ENTRIES_SHOWN:]]
    if len(log) > ENTRIES_SHOWN:
        shown.insert(0, f"{len(log) - ENTRIES_SHOWN} more")
    return ", ".join(shown) or "empty"
