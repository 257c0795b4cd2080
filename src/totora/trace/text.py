"""Describes the records of a trace as text, one line for each."""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Any, Final

import msgspec

from .records import BatchRef, Crashed, Header, Record, ServerState, Started, Step, Wrote

OMITTED_FIELDS: Final = frozenset(("type", "batches", "round", "current_leader", "candidate_id", "leader_id"))
"""The fields that the description of a message does not list by name. Most of them follow from its sender."""

ITEMS_MAX: Final = 4
"""The maximum number of messages or batches that are described. Others are counted."""

VALUE_CHARACTERS_MAX: Final = 40

_CRASHES: Final = {"power": "loses power", "kill": "is killed", "stop": "stops"}
_EVENTS: Final = {
    "transfer_requested": "is asked to transfer the leadership",
    "busy_changed": "begins or ends a request for which a transfer would wait",
    "step_aside_requested": "steps aside, because its log is stuck",
    "snapshot_requested": "is asked for a snapshot",
    "tick": "its timer expires",
    "proposed": "gets new entries",
    "age_requested": "is asked to advance the time of the log",
    "originals_changed": "learns which members keep the acknowledged values",
    "environment_chosen": "chooses the Python and SQLite for the commands of its next term",
    "upgrade_begun": "begins to try the migrations",
    "upgrade_ended": "has tried the migrations",
    "migration_proposed": "gets the effects of the migrations",
    "clock_read": "reads the system clock",
    "entries_read": "has read entries from the disk",
    "link_up": "connects to a peer",
    "link_lost": "loses the connection to a peer",
}


def format_record(record: Record, before: ServerState | None = None) -> str:
    """Describe a record: time, node, event, and the resulting state unless it equals `before`."""
    match record:
        case Header():
            return f"a trace of nodes {', '.join(map(str, record.voters))}"
        case Started():
            text = f"starts: {_variables(record.state)}" + (", its disk was wiped" if record.wiped else "")
        case Crashed():
            text = _CRASHES[record.how]
        case _:
            text = _step(record) + ("" if record.state == before else f"  ->  {format_state(record.state)}")
    return f"{record.t_ns / 1e9:13.6f} s  node {record.node}  {text}"


def format_records(records: Iterable[Record | dict[str, Any]]) -> Iterator[str]:
    """Describe records, also in the form of `Report.last`. A state is included only if it has changed."""
    states: dict[int, ServerState | None] = {}
    for record in msgspec.convert(list(records), list[Record]):
        node = 0 if isinstance(record, Header) else record.node
        yield format_record(record, states.get(node))
        states[node] = record.state if isinstance(record, Step) else None


def format_state(state: ServerState | None) -> str:
    """Describe the state of a server, which is None if it was never started."""
    return "never started" if state is None else f"{state.role}, {_variables(state)}"


def format_message(message: Mapping[str, Any]) -> str:
    """Describe a message: its type and its most important fields."""
    fields = [
        f"{name} {shorten(str(value))}" for name, value in message.items() if name not in OMITTED_FIELDS
    ]
    if message.get("batches"):
        fields.append(_batches(msgspec.convert(message["batches"], list[BatchRef])))
    return f"{message['type']}({', '.join(fields)})"


def shorten(text: str) -> str:
    return text if len(text) <= VALUE_CHARACTERS_MAX else text[: VALUE_CHARACTERS_MAX - 3] + "..."


def _variables(state: ServerState) -> str:
    log = f"log up to {state.last_index} of term {state.last_term}" if state.last_index else "no log"
    return f"{_hard_state(state.term, state.voted_for)}, {log}, commit {state.commit_index}"


def _hard_state(term: int, voted_for: int | None) -> str:
    return f"term {term}, " + ("no vote" if voted_for is None else f"vote for {voted_for}")


def _step(step: Step) -> str:
    parts = [_event(step)]
    if step.wrote is not None:
        parts.append(f"writes {_wrote(step.wrote)}")
    if step.sent:
        parts.append(f"sends {_sent(step)}")
    parts += [f"answers read {key} with {index}" for key, index in step.reads]
    return "; ".join(parts)


def _event(step: Step) -> str:
    if step.message is not None:
        return f"receives {format_message(step.message)} from {step.sender}"
    if step.event == "persisted":
        return f"completes write {step.token}"
    if step.event == "read_requested":
        return f"is asked for read {step.key}"
    return _EVENTS.get(step.event, step.event)


def _sent(step: Step) -> str:
    """Describe sent messages. A message that goes to several nodes is described once."""
    receivers: dict[str, list[str]] = {}
    for to, message in step.sent:
        receivers.setdefault(format_message(message), []).append(str(to))
    return _join("; ", [f"{message} to {', '.join(to)}" for message, to in receivers.items()])


def _wrote(wrote: Wrote) -> str:
    parts: list[str] = []
    if wrote.truncate_after is not None:
        parts.append(f"nothing after {wrote.truncate_after}")
    if wrote.hard_state is not None:
        parts.append(_hard_state(*wrote.hard_state))
    if wrote.batches:
        parts.append(_batches(wrote.batches))
    return f"{', '.join(parts) or 'nothing'} (write {wrote.token})"


def _batches(batches: Sequence[BatchRef]) -> str:
    texts: list[str] = []
    for batch in batches:
        end = "" if batch.first_index == batch.last_index else f"-{batch.last_index}"
        texts.append(f"{batch.first_index}{end} of term {batch.term}")
    return "entries " + _join(", ", texts)


def _join(separator: str, items: Sequence[str]) -> str:
    more = f" and {len(items) - ITEMS_MAX} more" if len(items) > ITEMS_MAX else ""
    return separator.join(items[:ITEMS_MAX]) + more
