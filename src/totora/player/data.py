"""Reads a trace and makes the data of the page: events with their explanations, states, logs and messages."""

import math
from collections import ChainMap, defaultdict
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from itertools import pairwise
from typing import Any, Final

from ..text_input import json_text
from ..trace.records import BatchRef, Crashed, Header, ServerState, Started, Step, load_record
from .captions import CAPTIONS
from .cases import Labels, case_of
from .messages import Arrow, Arrows, Network
from .server import Server, Span

COLUMNS: Final = ("kinds", "at", "short", "why", "rule", "state")
"""The names of the integers that describe an event in the data of the page.

Notes and failures have -1 as their node (`at`), rule and state.
"""

KINDS: Final = ("routine", "change", "important", "fault", "note", "failure")
"""The kinds of events. The page uses their numbers."""


@dataclass(frozen=True)
class Failure:
    """An error in the run.

    text: what is wrong.
    line: the line of the trace, counted from 1, or None for the end of the run.
    allowed: what would have been right, if this is known.
    """

    text: str
    line: int | None = None
    allowed: str = ""


@dataclass(frozen=True)
class Note:
    """A note that the page shows before a record of the trace. line: the number of that record's line, from 1."""

    line: int
    text: str


class _Table[T](dict[T, int]):
    """Gives each value a number, so that the page contains it once."""

    def __missing__(self, value: T) -> int:
        self[value] = len(self)
        return self[value]


class _Builder:
    """Collects the data of the page while the trace is read, record by record."""

    def __init__(self, labels: Labels) -> None:
        self.labels = dict(labels)
        # The labels of the entries that leaders write themselves.
        self.internal: dict[tuple[int, int], str] = {}
        self.all_labels = ChainMap(self.labels, self.internal)
        self.events: list[tuple[int, ...]] = []
        self.times_ns: list[int] = []
        self.texts = _Table[str]()
        self.states = _Table[ServerState]()
        self.captions = _Table[str]()
        self.arrows = Arrows()
        self.network = Network()
        self.changes: list[tuple[int, int, int, int | None, list[Span]]] = []
        self.servers: dict[int, Server] = {}
        self.names: dict[int, str] = {}
        self.joiners: list[int] = []
        self.downs: dict[int, list[tuple[int, int]]] = {}
        self.before: dict[int, tuple[str, ServerState]] = {}
        self.start_ns: int | None = None
        self.end_ns = 0

    def begin(self, header: Header) -> None:
        self.joiners = header.joiners
        given = header.run.get("names")
        names: dict[str, Any] = given if isinstance(given, dict) else {}
        for id in sorted({*header.voters, *header.joiners}):
            self.servers[id] = Server(header.voters)
            self.names[id] = str(names.get(str(id), id))

    def add_event(self, kind: str, text: str, why: str = "", *, node: int = -1, rule: int = -1) -> None:
        state = -1 if rule < 0 else self.states[self.servers[node].state]
        self.events.append((KINDS.index(kind), node, self.texts[text], self.texts[why or text], rule, state))
        self.times_ns.append(self.end_ns - (self.start_ns or 0))

    def add_record(self, record: Started | Step | Crashed) -> None:
        for node, peer in record.rejected if isinstance(record, Step) else ():
            self.arrows.reject(node, peer)
            self._explain("rejects_wiped", {}, node, peer)
        id, event = record.node, len(self.events)
        server = self.servers[id]
        before, change = server.state, None
        if isinstance(record.cut, list):
            self.network.changed(event, record.cut)
        if self.start_ns is None:
            # Count from the first record, because a trace may use a system clock.
            self.start_ns = record.t_ns
        self.end_ns = max(self.end_ns, record.t_ns)
        match record:
            case Started():
                change = server.started(record)
                self._read_labels(record.log, record.entries, server)
                if (downs := self.downs.get(id)) is not None:
                    downs[-1] = downs[-1][0], event
            case Crashed():
                server.crashed()
                self.downs.setdefault(id, []).append((event, 1 << 60))
            case Step():
                change = server.stepped(record)
                self._read_labels(record.wrote.batches if record.wrote else (), record.entries, server)
                self.arrows.add(event, record)
        name, values = case_of(record, before, server, change, self.all_labels)
        if name == "leads_noop":
            self.internal.setdefault((server.state.last_index, server.state.last_term), "no-op")
        self._explain(name, values, id, record.sender if isinstance(record, Step) else None)
        if change is not None:
            self.changes.append((event, id, change.keep, change.base, change.spans))

    def _read_labels(self, batches: Iterable[BatchRef], entries: object, server: Server) -> None:
        """Collect the labels of entries: the members of each configuration, and the texts in a record's `entries`."""
        for batch in batches:
            if batch.voters is not None:
                new, old = (" ".join(map(str, ids)) for ids in batch.voters)
                self.internal[batch.last_index, batch.term] = f"members {new}" + (
                    f" and {old}" if old else ""
                )
        for index, text in entries.items() if isinstance(entries, dict) else ():
            if index.isdecimal() and (term := server.term_at(int(index))) is not None:
                self.labels[int(index), term] = str(text)

    def _explain(self, name: str, values: dict[str, Any], id: int, sender: int | None) -> None:
        caption, state = CAPTIONS[name], self.servers[id].state
        nodes = {"node": id, "sender": sender, "voted": state.voted_for}
        values |= {key: "" if node is None else self.names.get(node, node) for key, node in nodes.items()}
        values.update(
            term=state.term, commit=state.commit_index, last=state.last_index, last_term=state.last_term
        )
        short, kind = caption.short.format_map(values), caption.kind
        if (short, state) == self.before.get(id) and kind == "change":
            kind = "routine"  # The node only repeats its last notable step.
        elif kind != "routine":
            self.before[id] = short, state
        self.add_event(kind, short, caption.why.format_map(values), node=id, rule=self.captions[name])

    def data(self) -> dict[str, Any]:
        self.arrows.classify(self.end_ns)
        last = len(self.events) - 1
        cuts = self.network.cuts(last) if self.network.is_recorded else self.arrows.cuts(self.downs)
        return {
            **{name: [event[column] for event in self.events] for column, name in enumerate(COLUMNS)},
            # Differences are shorter than absolute times, which keeps the page small.
            "times": [time - before for before, time in pairwise([0, *self.times_ns])],
            "nodes": list(self.names.items()),
            "joiners": self.joiners,
            "texts": list(self.texts),
            "rules": [[CAPTIONS[name].paper, CAPTIONS[name].code] for name in self.captions],
            "states": list(self.states),
            "logs": self.changes,
            "labels": {f"{index}.{term}": text for (index, term), text in self.labels.items()},
            "internal": {f"{index}.{term}": text for (index, term), text in self.internal.items()},
            "messages": _columns_of(self.arrows.arrows),
            "cuts": [[*cut.nodes, cut.begin, cut.end] for cut in cuts],
        }


def _columns_of(arrows: Sequence[Arrow]) -> dict[str, Any]:
    texts = _Table[str]()
    return {
        "sent": [arrow.sent for arrow in arrows],
        "received": [-1 if arrow.received is None else arrow.received for arrow in arrows],
        "from": [arrow.sender for arrow in arrows],
        "to": [arrow.receiver for arrow in arrows],
        "fate": [arrow.fate for arrow in arrows],
        "text": [texts[arrow.text] for arrow in arrows],
        "texts": list(texts),
    }


def page_data(
    lines: Iterable[bytes | str], failures: Sequence[Failure], notes: Sequence[Note], labels: Labels
) -> dict[str, Any]:
    """Convert a trace to the data of the page.

    The lines must be a valid trace, which `totora.trace.records.numbered_trace` checks.
    """
    builder = _Builder(labels)
    before_line: dict[float, list[tuple[str, str, str]]] = defaultdict(list)
    for failure in failures:
        why = f"{failure.text}. Allowed: {failure.allowed}" if failure.allowed else ""
        before_line[math.inf if failure.line is None else failure.line + 1].append(
            ("failure", failure.text, why)
        )
    for note in notes:
        before_line[note.line].append(("note", note.text, ""))
    for number, line in enumerate(lines, start=1):
        for remark in before_line.pop(number, ()):
            builder.add_event(*remark)
        if not (text := json_text(line, number)).strip():
            continue
        if isinstance(record := load_record(text), Header):
            builder.begin(record)
        else:
            builder.add_record(record)
    for _, remarks in sorted(before_line.items()):
        for remark in remarks:
            builder.add_event(*remark)
    return builder.data()
