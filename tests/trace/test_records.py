"""Tests of traces from untrusted files: which traces are accepted or refused, and that no trace can do harm."""

import contextlib
import inspect
import json
import random
import re
from typing import Any

import msgspec
import pytest

from totora.sim import Cluster
from totora.sim.recorder import EVENT_NAMES
from totora.sim.recording import Recording
from totora.sim.simulation import Plan, Simulation
from totora.trace.check import check_trace
from totora.trace.records import EVENTS, Record, dump_record, numbered_trace
from totora.trace.spec import log_rules, message_rules, servers, specification
from totora.trace.spec.rules import RULES
from totora.trace.text import format_records

PLAN = Plan(seed=3, seconds=8, size=3)


@pytest.fixture(scope="module")
def lines() -> list[bytes]:
    """Return the trace of a run with faults."""
    written: list[bytes] = []

    def record(what: Record) -> None:
        written.append(dump_record(what))

    report = Simulation(PLAN, record=record).run()
    assert report.violation is None
    return written


@pytest.mark.slow
def test_trace_is_checked_like_its_run(lines: list[bytes]) -> None:
    verdict = check_trace(lines)
    assert verdict.refused is None
    assert verdict.voters == [1, 2, 3]
    assert verdict.committed_index > 10
    assert verdict.highest_term >= 1
    assert verdict.steps + verdict.starts < len(lines)


@pytest.mark.slow
def test_field_order_is_irrelevant(lines: list[bytes]) -> None:
    """Sender and recipient of a message may write its fields in different orders."""
    rng = random.Random(1)

    def shuffled(value: Any) -> Any:
        if isinstance(value, list):
            return [shuffled(item) for item in value]
        if isinstance(value, dict):
            names = list(value)
            rng.shuffle(names)
            return {name: shuffled(value[name]) for name in names}
        return value

    again = [json.dumps(shuffled(json.loads(line))) for line in lines]
    assert check_trace(again) == check_trace(lines)
    assert [dump_record(record) for _, record in numbered_trace(lines)] == lines


@pytest.mark.slow
def test_unknown_fields_are_ignored(lines: list[bytes]) -> None:
    """They are part of the message, so sender and recipient must have the same."""
    more = [
        line.replace(b'"type":"AppendEntries"', b'"type":"AppendEntries","lease":{"ms":7}') for line in lines
    ]
    assert check_trace(more).refused is None
    heard = b'"message":{"type":"AppendEntries","lease":{"ms":7}'
    position = next(n for n, line in enumerate(more) if heard in line)
    more[position] = more[position].replace(heard, heard.replace(b"7", b"8"))
    refused = check_trace(more).refused
    assert refused is not None
    assert (refused.line, refused.violation.rule) == (position + 1, "Network")


def test_every_rule_has_description() -> None:
    """This applies to every rule that a violation can contain. There are no unused rules."""
    source = "".join(
        inspect.getsource(module) for module in (specification, log_rules, message_rules, servers)
    )
    named = set(re.findall(r'Violation\(\s*"([^"]+)"', source))
    assert named <= set(RULES)
    by_kind = {"RequestVote", "RequestPreVote", "VoteAccepted", "AppendEntries", "AppendAccepted"}
    assert set(RULES) - named <= by_kind


HEADER = '{"type":"header","voters":[1,2,3]}'


def started(log: str = "[]", **more: object) -> str:
    record = {"type": "started", "t_ns": 0, "node": 1, "term": 1, "voted_for": None, "commit_index": 0}
    return json.dumps(record | more)[:-1] + f',"log":{log}}}'


def step(**more: object) -> str:
    record = {
        "type": "step",
        "t_ns": 0,
        "node": 1,
        "event": "tick",
        "role": "follower",
        "term": 1,
        "voted_for": None,
    }
    return json.dumps(record | {"commit_index": 0, "last_index": 0, "last_term": 0} | more)


def received(**message: object) -> str:
    return step(event="received", sender=2, message=message)


ENTRIES = {"type": "AppendEntries", "term": 1, "prev_log_index": 0, "prev_log_term": 0, "leader_commit": 0}


@pytest.mark.slow
@pytest.mark.parametrize(
    ("line", "why"),
    [
        (HEADER, "a second header"),
        (started("[[2,3,1,2,9]]"), "a log begins at 1, not at 2"),
        (started("[[1,1,1,2,9],[3,3,1,2,9]]"), "after 1 comes 2, not BatchRef"),
        (started("[[1,0,1,2,9]]"), "invalid batch"),
        (started("[[1,1,1,2]]"), "length 5"),
        (started(term=-1), "not negative: -1"),
        (step(last_index=-1), "not negative: -1"),
        (step(wrote={"token": 1, "truncate_after": -1}), "not negative: -1"),
        (step(wrote={"token": 1, "batches": [[3, 2, 1, 2, 9]]}), "invalid batch"),
        (step(event="persisted"), "persisted needs a token"),
        (step(event="read_requested"), "read_requested needs a key"),
        (step(message={"type": "RequestVote"}), "a message belongs to received, not to tick"),
        (received(term=1), "a message has a type"),
        (received(type="VoteAccepted"), "missing required field `term`"),
        (received(type="VoteAccepted", term="1"), r"Expected `int`, got `str` - at `\$.term`"),
        (received(type="Anything", term=-1), "Expected `int` >= 0"),
        (received(**ENTRIES), "missing required field `batches`"),
        (received(**ENTRIES, batches=[[1, 1]]), "length 5"),
        (received(**ENTRIES | {"prev_log_index": -1}, batches=[]), r">= 0 - at `\$.prev_log_index`"),
        (received(type="AppendAccepted", term=1, match_index=-1), r">= 0 - at `\$.match_index`"),
        (received(type="VoteAccepted", term=1, batches=7), "Expected `array`"),
        (step(sent=[[2, {"type": 7}]]), "a message has a type"),
        ('{"type":"step"' + ',"x":' + "[" * 100_000, "."),
    ],
)
def test_invalid_record_reports_line(line: str, why: str) -> None:
    with pytest.raises(ValueError, match=f"^line 2: .*{why}"):
        check_trace([HEADER, line])


@pytest.mark.parametrize("header", ['{"type":"header","voters":[]}', '{"type":"header","voters":[1,1]}'])
def test_header_names_each_voter_once(header: str) -> None:
    with pytest.raises(ValueError, match="line 1: voters must"):
        check_trace([header])


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(300))
def test_fuzz_trace(seed: int, lines: list[bytes]) -> None:
    """A value is changed, removed or duplicated. No other error occurs, and the check always ends."""
    rng = random.Random(seed)
    changed = lines[: rng.randrange(20, 400)]
    for _ in range(rng.randrange(1, 6)):
        position = rng.randrange(len(changed))
        match rng.randrange(4):
            case 0:
                del changed[position]
            case 1:
                changed.insert(rng.randrange(len(changed)), changed[position])
            case 2:
                # an earlier change may already have made the trace invalid
                with contextlib.suppress(ValueError):
                    record = json.loads(changed[position])
                    tamper(record, rng)
                    changed[position] = json.dumps(record).encode()
            case _:
                line = bytearray(changed[position])
                line[rng.randrange(len(line))] = rng.randrange(256)
                changed[position] = bytes(line)
    error = ""
    try:
        check_trace(changed)
    except ValueError as raised:
        error = str(raised)
    assert re.match(r"line \d+(: | is not UTF-8: | has a null character: )|$", error)


def tamper(record: Any, rng: random.Random) -> None:
    """Change, add or remove one value at a random position."""
    slots: list[tuple[Any, Any]] = []

    def walk(value: Any) -> None:
        items = value.items() if isinstance(value, dict) else enumerate(value)
        for name, inner in items:
            slots.append((value, name))
            if isinstance(inner, dict | list):
                walk(inner)

    walk(record)
    if slots:
        where, name = rng.choice(slots)
        where[name] = rng.choice([None, -1, 0, 1, 7, 2**63, 1.5, "x", [], {}, [1, 1, 1, 1, 1], True])


def test_format_has_every_event_of_the_core():
    assert set(EVENT_NAMES.values()) == EVENTS


@pytest.mark.slow
def test_records_of_a_report_have_the_same_text(lines):
    records = [record for _, record in numbered_trace(lines)]
    assert list(format_records(msgspec.to_builtins(records))) == list(format_records(records))


def test_optional_fields_of_messages_may_be_missing():
    recording = Recording()
    with Cluster(3, record=recording) as cluster:
        cluster.start().propose("a")
        cluster.transfer()
    lines = [re.sub(rb',"(round|leader_id|lease_ns)":\d+', b"", line) for line in recording.lines]
    assert lines != recording.lines
    assert check_trace(lines).refused is None
