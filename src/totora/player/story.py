"""Reads a trace and makes the data of the page: events with their explanations, states, logs and messages."""

from __future__ import annotations

from collections import ChainMap
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, Final, Generic, TypeVar

import msgspec

from .cases import Labels, case_of
from .messages import Arrow, Arrows
from .network import Network, isolated
from .rules import RULES
from .server import Server, State

__all__ = ["Failure", "Note", "tell_story"]

T = TypeVar("T")

MEMBERS: Final = 5
"""The place of the members in a batch that changes them."""

KINDS: Final = ("routine", "change", "important", "fault", "note", "failure")
"""The kinds of events. The page uses their numbers."""


@dataclass(frozen=True)
class Failure:
    """An error in the run.

    text: what is wrong. line: the line of the trace, from 1; None: at the end of the run.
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


class _Table(Generic[T]):
    """Values that are stored once, and used by their numbers."""

    def __init__(self) -> None:
        self.numbers: dict[T, int] = {}

    def number(self, value: T) -> int:
        return self.numbers.setdefault(value, len(self.numbers))

    @property
    def values(self) -> list[T]:
        return list(self.numbers)


@dataclass(slots=True)
class _Columns:
    """One value for each event. nodes: -1 for notes."""

    kinds: list[int] = field(default_factory=list)
    times: list[int] = field(default_factory=list)
    nodes: list[int] = field(default_factory=list)
    texts: list[int] = field(default_factory=list)
    reasons: list[int] = field(default_factory=list)
    rules: list[int] = field(default_factory=list)
    states: list[int] = field(default_factory=list)


class _Teller:
    """Collects the data of the page while the trace is read, record by record."""

    def __init__(self, labels: Labels) -> None:
        self.labels = dict(labels)
        self.own: dict[tuple[int, int], str] = {}  # the entries that leaders write themselves
        self.known = ChainMap(self.labels, self.own)
        self.columns = _Columns()
        self.texts = _Table[str]()
        self.states = _Table[tuple[Any, ...]]()
        self.rules = _Table[str]()
        self.arrows = Arrows()
        self.network = Network()
        self.changes: list[tuple[int, int, int, int, list[list[int]]]] = []
        self.servers: dict[int, Server] = {}
        self.names: dict[int, str] = {}
        self.downs: dict[int, list[tuple[int, int]]] = {}
        self.before: dict[int, tuple[str, State]] = {}
        self.start_ns: int | None = None
        self.end_ns = 0

    def begin(self, header: Mapping[str, Any]) -> None:
        run = header.get("run") or {}
        given = run.get("names")
        names: dict[str, Any] = given if isinstance(given, dict) else {}
        for id in sorted({*header["voters"], *(header.get("joiners") or ())}):
            self.servers[id] = Server(voters=(header["voters"], ()))
            self.names[id] = str(names.get(str(id), id))

    def say(
        self, kind: str, text: str, why: str = "", *, node: int = -1, rule: int = -1, state: int = -1
    ) -> None:
        columns = self.columns
        columns.kinds.append(KINDS.index(kind))
        columns.times.append(0 if self.start_ns is None else self.end_ns - self.start_ns)
        columns.nodes.append(node)
        columns.texts.append(self.texts.number(text))
        columns.reasons.append(self.texts.number(why or text))
        columns.rules.append(rule)
        columns.states.append(state)

    def add(self, record: Mapping[str, Any]) -> None:
        id, event = record["node"], len(self.columns.kinds)
        server = self.servers[id]
        before, change = server.state, None
        if (cut := record.get("cut")) is not None:
            self.network.changed(event, cut)
        if (
            not self.start_ns
        ):  # Times are shown from the first record on. They may be those of a system clock.
            self.start_ns = record["t_ns"]
        self.end_ns = max(self.end_ns, record["t_ns"])
        match record["type"]:
            case "started":
                change = server.started(record)
                if (downs := self.downs.get(id)) is not None:
                    downs[-1] = downs[-1][0], event
            case "crashed":
                server.crashed()
                self.downs.setdefault(id, []).append((event, 1 << 60))
            case _:
                change = server.stepped(record)
        self._read_labels(record, server)
        name, values = case_of(record, before, server, change, self.known)
        if name == "leads_noop":
            self.own.setdefault((server.state.last_index, server.state.last_term), "no-op")
        self._explain(name, values, record, server)
        if change is not None:
            base = -1 if change.base is None else change.base
            self.changes.append((event, id, change.keep, base, [list(run) for run in change.runs]))
        if record.get("message") is not None:
            self.arrows.receive(event, record["t_ns"], record["sender"], id, record["message"])
        for to, message in record.get("sent") or ():
            self.arrows.send(event, record["t_ns"], id, to, message)

    def _read_labels(self, record: Mapping[str, Any], server: Server) -> None:
        """Read the contents of entries: members, and the optional field `entries`, by index."""
        for batch in record.get("log") or (record.get("wrote") or {}).get("batches") or ():
            if len(batch) > MEMBERS and batch[MEMBERS] is not None:
                new, old = (" ".join(map(str, ids)) for ids in batch[MEMBERS])
                self.own[batch[1], batch[2]] = f"members {new}" + (f" and {old}" if old else "")
        given = record.get("entries")
        for index, text in given.items() if isinstance(given, dict) else ():
            if index.isdecimal() and (term := server.term_at(int(index))) is not None:
                self.labels[int(index), term] = str(text)

    def _explain(self, name: str, values: dict[str, Any], record: Mapping[str, Any], server: Server) -> None:
        rule, state, id = RULES[name], server.state, record["node"]
        sender = record.get("sender")
        values |= {
            "node": self.names[id],
            "sender": self.names.get(sender, sender) if sender is not None else "",
            "term": state.term,
            "commit": state.commit_index,
            "last": state.last_index,
            "last_term": state.last_term,
        }
        if "voted" in values:
            values["voted"] = self.names.get(values["voted"], values["voted"])
        short, kind = rule.short.format_map(values), rule.kind
        if (short, state) == self.before.get(id) and kind == "change":
            kind = "routine"  # It does the same again.
        elif kind != "routine":
            self.before[id] = short, state
        self.say(
            kind,
            short,
            rule.why.format_map(values),
            node=id,
            rule=self.rules.number(name),
            state=self.states.number(tuple(state)),
        )

    def data(self) -> dict[str, Any]:
        self.arrows.judge(self.end_ns)
        arrows = self.arrows.arrows
        columns = self.columns
        last = len(columns.kinds) - 1
        cuts = self.network.cuts(last) if self.network.is_recorded else self.arrows.cuts(self.downs)
        return {
            "nodes": [[id, self.names[id]] for id in self.servers],
            "kinds": columns.kinds,
            "times": _differences(columns.times),
            "at": columns.nodes,
            "short": columns.texts,
            "why": columns.reasons,
            "rule": columns.rules,
            "state": columns.states,
            "texts": self.texts.values,
            "rules": [[RULES[name].paper, RULES[name].code] for name in self.rules.values],
            "states": self.states.values,
            "logs": self.changes,
            "labels": {f"{index}.{term}": text for (index, term), text in self.labels.items()},
            "own": {f"{index}.{term}": text for (index, term), text in self.own.items()},
            "messages": _columns_of(arrows),
            "cuts": [[*cut.nodes, cut.begin, cut.end] for cut in cuts],
            "isolated": isolated(cuts, len(self.servers)),
        }


def _columns_of(arrows: Sequence[Arrow]) -> dict[str, Any]:
    texts = _Table[str]()
    return {
        "sent": [arrow.sent for arrow in arrows],
        "received": [-1 if arrow.received is None else arrow.received for arrow in arrows],
        "from": [arrow.sender for arrow in arrows],
        "to": [arrow.receiver for arrow in arrows],
        "fate": [arrow.fate for arrow in arrows],
        "text": [texts.number(arrow.text) for arrow in arrows],
        "texts": texts.values,
    }


def _differences(times: Sequence[int]) -> list[int]:
    """The first time, and the difference of each other one to the time before it: shorter numbers make a smaller page."""
    return [time - before for before, time in zip((0, *times), times, strict=False)]


def tell_story(
    lines: Iterable[bytes | str], failures: Sequence[Failure], notes: Sequence[Note], labels: Labels
) -> dict[str, Any]:
    """Read a trace. The lines must be a valid trace, which `totora.trace.records.numbered_trace` checks."""
    teller = _Teller(labels)
    decode = msgspec.json.Decoder(dict[str, Any]).decode
    notes_at: dict[int, list[str]] = {}
    for note in notes:
        notes_at.setdefault(note.line, []).append(note.text)
    failures_at = {failure.line: failure for failure in failures if failure.line is not None}
    number = 0
    for number, line in enumerate(lines, start=1):
        for text in notes_at.pop(number, ()):
            teller.say("note", text)
        if not line.strip():
            continue
        record = decode(line)
        if record["type"] == "header":
            teller.begin(record)
        else:
            teller.add(record)
        if (failure := failures_at.get(number)) is not None:
            teller.say("failure", failure.text, _told(failure))
    for text in [text for texts in notes_at.values() for text in texts]:
        teller.say("note", text)
    for failure in failures:
        if failure.line is None or failure.line > number:
            teller.say("failure", failure.text, _told(failure))
    return teller.data()


def _told(failure: Failure) -> str:
    return f"{failure.text}. Allowed: {failure.allowed}" if failure.allowed else failure.text
