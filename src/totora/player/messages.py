"""Follows the messages of a trace to their receivers: which are lost, late or received twice, and which links are cut."""

from bisect import bisect_right
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from statistics import median
from typing import Any, Final

import msgspec

from ..trace.records import Step
from ..trace.text import format_message

LATE_NS: Final = 10_000_000
LATE_TIMES: Final = 10
"""A message is late if it takes at least `LATE_NS`, and `LATE_TIMES` the median of all messages."""

CUT_MESSAGES: Final = 2
CUT_NS: Final = 250_000_000
"""The minimum time over which messages must be lost or late for a link to count as cut.

At least `CUT_MESSAGES` messages in a row must be affected.
"""

LOST: Final = 1
LATE: Final = 2
TWICE: Final = 3
OPEN: Final = 4
"""The code for a message that is still on its way at the end of the trace.

The constants above stand for a lost, a late and a duplicated message. An ordinary message has the code 0.
"""

REJECTED: Final = 5
"""The code for a message that did not arrive, because one of the two nodes rejects the connection of the other."""

_SORTED: Final = msgspec.json.Encoder(order="sorted")

type _Key = tuple[int, int, bytes]


@dataclass(slots=True)
class Arrow:
    """A message, which the page draws from an event of its sender to an event of its receiver.

    sent, received: the numbers of these events. `received` is None if the message never arrived.
    is_rejected: whether one of the two nodes rejected the connection of the other when the message was sent.
    """

    sent: int
    sent_ns: int
    sender: int
    receiver: int
    text: str
    received: int | None = None
    received_ns: int = 0
    fate: int = 0
    is_rejected: bool = False


@dataclass(slots=True)
class Cut:
    """A period in which no message passes from one node to another.

    begin, end: the numbers of its first and its last event.
    """

    nodes: tuple[int, int]
    begin: int
    end: int


@dataclass(slots=True)
class Arrows:
    """All messages of a trace."""

    arrows: list[Arrow] = field(default_factory=list)
    _open: dict[_Key, list[Arrow]] = field(default_factory=dict)
    _done: dict[_Key, Arrow] = field(default_factory=dict)
    _rejections: set[tuple[int, int]] = field(default_factory=set)

    def reject(self, node: int, peer: int) -> None:
        """Record that `node` rejects the connection of `peer`, until it receives a message from that peer again."""
        self._rejections.add((node, peer))

    def add(self, event: int, step: Step) -> None:
        """Add the messages that an event received and sent."""
        if step.sender is not None and step.message is not None:
            self._receive(event, step.t_ns, step.sender, step.node, step.message)
            self._rejections.discard((step.node, step.sender))
        for receiver, message in step.sent:
            arrow = Arrow(event, step.t_ns, step.node, receiver, format_message(message))
            arrow.is_rejected = not self._rejections.isdisjoint(
                [(step.node, receiver), (receiver, step.node)]
            )
            self.arrows.append(arrow)
            self._open.setdefault((step.node, receiver, _SORTED.encode(message)), []).append(arrow)

    def _receive(self, event: int, t_ns: int, sender: int, receiver: int, message: Mapping[str, Any]) -> None:
        """Find the message that an event received.

        Equal messages cannot be told apart. The newest one is the most likely, because the older ones may have been lost.
        """
        key = sender, receiver, _SORTED.encode(message)
        if waiting := self._open.get(key):
            arrow = waiting.pop()
            arrow.received, arrow.received_ns = event, t_ns
            self._done[key] = arrow
        elif (first := self._done.get(key)) is not None:
            self.arrows.append(
                Arrow(first.sent, first.sent_ns, sender, receiver, first.text, event, t_ns, TWICE)
            )

    def classify(self, end_ns: int) -> None:
        """Decide which messages are lost or late. end_ns: the time of the last event."""
        delays = [arrow.received_ns - arrow.sent_ns for arrow in self.arrows if arrow.received is not None]
        usual_ns = median(delays) if delays else 0
        late_ns = max(LATE_NS, LATE_TIMES * usual_ns)
        for arrow in self.arrows:
            if arrow.received is None and arrow.is_rejected:
                arrow.fate = REJECTED
            elif arrow.received is None:
                arrow.fate = OPEN if end_ns - arrow.sent_ns < max(2 * usual_ns, 1) else LOST
            elif arrow.fate != TWICE and arrow.received_ns - arrow.sent_ns >= late_ns:
                arrow.fate = LATE

    def cuts(self, downs: Mapping[int, list[tuple[int, int]]]) -> list[Cut]:
        """Infer from lost and late messages when links were cut, for a trace that does not record its cuts.

        downs: the events between which each node was down. Messages to such a node are lost too, but show no cut.
        """
        sent: dict[tuple[int, int], list[Arrow]] = {}
        arrivals: dict[tuple[int, int], list[int]] = {}
        for arrow in self.arrows:
            way = arrow.sender, arrow.receiver
            if arrow.fate != TWICE:
                sent.setdefault(way, []).append(arrow)
            if arrow.received is not None:
                arrivals.setdefault(way, []).append(arrow.received)
        return [
            cut
            for way, arrows in sent.items()
            for cut in self._silences(way, arrows, sorted(arrivals.get(way, ())), downs.get(way[1], ()))
        ]

    def _silences(
        self,
        nodes: tuple[int, int],
        arrows: Sequence[Arrow],
        arrivals: Sequence[int],
        downs: Sequence[tuple[int, int]],
    ) -> Iterator[Cut]:
        """Yield the periods in which one node sent several messages to another one, and none arrived."""
        at = 0
        while at < len(arrows):
            first, begin = arrows[at], at
            at += 1
            if first.fate not in (LOST, LATE):
                continue
            after = bisect_right(arrivals, first.sent)
            end = arrivals[after] if after < len(arrivals) else None
            if any((end is None or down < end) and first.sent <= up for down, up in downs):
                continue
            while at < len(arrows) and (end is None or arrows[at].sent < end):
                at += 1
            missing = [arrow for arrow in arrows[begin:at] if arrow.fate in (LOST, LATE)]
            last = missing[-1]
            if len(missing) >= CUT_MESSAGES and last.sent_ns - first.sent_ns >= CUT_NS:
                yield Cut(nodes, first.sent, last.sent)


class Network:
    """Collects the periods in which links were cut, from the field `cut` of a trace's records."""

    def __init__(self) -> None:
        self.is_recorded = False
        self._cuts: list[Cut] = []
        self._open: dict[tuple[int, int], int] = {}

    def changed(self, event: int, ways: Sequence[tuple[int, int]]) -> None:
        """Record that exactly these links, as pairs (sender, receiver), are cut from this event on."""
        self.is_recorded = True
        now = set(ways)
        for way in self._open.keys() - now:
            self._cuts.append(Cut(way, self._open.pop(way), event - 1))
        for way in now:
            self._open.setdefault(way, event)

    def cuts(self, last: int) -> list[Cut]:
        """Return the periods in which links were cut, in order. Those that never ended end at the event `last`."""
        cuts = [*self._cuts, *(Cut(way, begin, last) for way, begin in self._open.items())]
        return sorted(cuts, key=lambda cut: (cut.begin, cut.nodes))
