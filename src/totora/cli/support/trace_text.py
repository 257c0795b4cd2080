"""Describes the records of a trace as text, one line for each."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from typing import Any, Final

import msgspec

from ...trace.records import Record
from ...trace.spec.specification import ServerState

__all__ = ["spell", "spell_all", "spell_state"]

DULL: Final = frozenset(("type", "round", "current_leader", "candidate_id", "leader_id"))
"""Fields of messages that are left out, because the sender makes them obvious or they say little."""

SPELLED_MAX: Final = 4
"""The maximum number of messages or batches that are described. Others are counted."""


def spell(record: Record | dict[str, Any]) -> str:
    """Describe a record: time, node, event and the resulting state. record: also in the form of `Report.last`."""
    told: dict[str, Any] = record if isinstance(record, dict) else msgspec.to_builtins(record)
    return _what(told) + _after(told)


def spell_all(records: Iterable[Record | dict[str, Any]]) -> Iterator[str]:
    """Describe several records. The state of a node is included only if it has changed."""
    states: dict[int, str] = {}
    for record in records:
        told: dict[str, Any] = record if isinstance(record, dict) else msgspec.to_builtins(record)
        after = _after(told)
        changed = after != states.get(told.get("node", 0))
        states[told.get("node", 0)] = after
        yield _what(told) + (after if changed else "")


def _after(told: dict[str, Any]) -> str:
    if told["type"] != "step":
        return ""
    return "  ->  " + spell_state(ServerState(*(told[name] for name in ServerState._fields)))


def _what(told: dict[str, Any]) -> str:
    if told["type"] == "header":
        return f"a trace of nodes {', '.join(map(str, told['voters']))}"
    return f"{told['t_ns'] / 1e9:13.6f} s  node {told['node']}  {_WHAT[told['type']](told)}"


def _started(told: dict[str, Any]) -> str:
    log = told["log"]
    wiped = ", its disk was wiped" if told.get("wiped") else ""
    return f"starts: term {told['term']}, {_vote(told['voted_for'])}, {_log(log)}, commit {told['commit_index']}{wiped}"


def _log(log: Sequence[Sequence[int]]) -> str:
    return f"log up to {log[-1][1]} of term {log[-1][2]}" if log else "no log"


def _vote(voted_for: int | None) -> str:
    return "no vote" if voted_for is None else f"vote for {voted_for}"


def _crashed(told: dict[str, Any]) -> str:
    return {"power": "loses power", "kill": "is killed", "stop": "stops"}[told["how"]]


def _step(told: dict[str, Any]) -> str:
    parts = [_event(told)]
    if wrote := told.get("wrote"):
        parts.append(f"writes {_wrote(wrote)}")
    if sent := told.get("sent"):
        parts.append(f"sends {_sent(sent)}")
    parts += [f"answers read {key} with {index}" for key, index in told.get("reads", ())]
    return "; ".join(parts)


_WHAT: Final = {"started": _started, "crashed": _crashed, "step": _step}


def _event(told: dict[str, Any]) -> str:
    match told["event"]:
        case "received":
            return f"receives {_message(told['message'])} from {told['sender']}"
        case "persisted":
            return f"completes write {told['token']}"
        case "read_requested":
            return f"is asked for read {told['key']}"
        case event:
            return _PLAIN.get(event, str(event))


_PLAIN: Final = {
    "transfer_requested": "is asked to transfer the leadership",
    "snapshot_requested": "is asked for a snapshot",
    "tick": "its timer expires",
    "proposed": "gets new entries",
    "age_requested": "is asked to advance the time of the log",
    "clock_read": "reads the system clock",
    "entries_read": "has read entries from the disk",
    "link_up": "connects to a peer",
    "link_lost": "loses the connection to a peer",
}


def _sent(sent: Sequence[tuple[int, dict[str, Any]]]) -> str:
    """Describe sent messages. A message that goes to several nodes is described once."""
    receivers: dict[str, list[str]] = {}
    for to, message in sent:
        receivers.setdefault(_message(message), []).append(str(to))
    spelled = [f"{message} to {', '.join(to)}" for message, to in receivers.items()]
    more = f" and {len(spelled) - SPELLED_MAX} more" if len(spelled) > SPELLED_MAX else ""
    return "; ".join(spelled[:SPELLED_MAX]) + more


def _message(message: dict[str, Any]) -> str:
    fields = [f"{name} {value}" for name, value in message.items() if name not in DULL and name != "batches"]
    if message.get("batches"):
        fields.append(_batches(message["batches"]))
    return f"{message['type']}({', '.join(fields)})"


def _batches(batches: Sequence[Sequence[int]]) -> str:
    spelled = [
        (f"{first}" if first == last else f"{first}-{last}") + f" of term {term}"
        for first, last, term, *_ in batches[:SPELLED_MAX]
    ]
    more = f" and {len(batches) - SPELLED_MAX} more" if len(batches) > SPELLED_MAX else ""
    return "entries " + ", ".join(spelled) + more


def _wrote(wrote: dict[str, Any]) -> str:
    parts = []
    if wrote.get("truncate_after") is not None:
        parts.append(f"nothing after {wrote['truncate_after']}")
    if wrote.get("hard_state") is not None:
        term, voted_for = wrote["hard_state"]
        parts.append(f"term {term}, {_vote(voted_for)}")
    if wrote.get("batches"):
        parts.append(_batches(wrote["batches"]))
    return f"{', '.join(parts) or 'nothing'} (write {wrote['token']})"


def spell_state(state: ServerState | None) -> str:
    """Describe the state of a server. None: it was never started."""
    if state is None:
        return "never started"
    log = f"log up to {state.last_index} of term {state.last_term}" if state.last_index else "no log"
    return f"{state.role}, term {state.term}, {_vote(state.voted_for)}, {log}, commit {state.commit_index}"
