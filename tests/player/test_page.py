"""Tests the page that the run player writes, without a browser."""

import json
import re
from collections import Counter
from pathlib import Path
from pkgutil import resolve_name

import pytest

from tests.cli.in_process import invoke
from tests.player.runs import HOSTILE, data_of, hostile_trace, trace_with_a_violation
from totora.config import Settings
from totora.player import Failure, Note, make_page
from totora.player.captions import CAPTIONS
from totora.player.messages import LATE, LOST, TWICE
from totora.sim import Cluster
from totora.sim.recording import Recording
from totora.trace.records import Record, dump_record


def texts_of(data: dict[str, list[int]], *, column: str = "short") -> list[str]:
    texts = data["texts"]
    return [str(texts[number]) for number in data[column]]


@pytest.mark.slow
@pytest.mark.parametrize("name", CAPTIONS)
def test_code_of_each_rule_exists(name: str) -> None:
    """The page names a module and a function for each rule. They are in the source."""
    if not (path := CAPTIONS[name].code):
        return
    assert callable(resolve_name(f"totora.{path}"))


def test_each_explanation_is_one_sentence() -> None:
    sentences = {name: rule.why for name, rule in CAPTIONS.items()}
    assert [name for name, why in sentences.items() if ". " in why or not why.endswith(".")] == []


@pytest.mark.slow
def test_each_log_begins_where_that_of_its_node_does() -> None:
    """A node keeps the entries of its newest snapshot, and a restarted node may receive a snapshot."""
    recording = Recording()
    settings = Settings(segment_bytes=4 << 10, snapshot_bytes=4 << 10)
    with Cluster(3, seed=1, settings=settings, record=recording) as cluster:
        leader = cluster.start().leader()
        away = max(cluster.others(leader))
        for number in range(24):
            if number == 4:
                cluster.kill(away)
            elif number == 18:
                cluster.start(away)
            cluster.propose(1_000 * "a", at=leader)
            cluster.advance(0.3)
            changes = data_of(make_page(recording.lines, title="run"))["logs"]
            bases = {id: base for _, id, _, base, _ in changes if base is not None}
            for id in cluster.others(away) if 4 <= number < 18 else cluster.ids:
                assert bases[id] + 1 == cluster.status(id).first_index
        assert min(bases.values()) > 10


@pytest.mark.slow
def test_lost_late_and_duplicate_messages_are_distinguished() -> None:
    """Datagrams are lost, delayed and duplicated. Most of them arrive normally."""
    records: list[Record] = []
    settings = Settings(transport="udp", segment_bytes=64 << 10)
    with Cluster(3, seed=3, settings=settings, record=records.append) as cluster:
        leader = cluster.start().leader()
        follower = min(cluster.others(leader))
        cluster.advance(1).slow(leader, follower, delay=0.2, loss=0.3, doubled=0.3).advance(2)
        cluster.settle()
    outcomes = Counter(data_of(make_page(map(dump_record, records), title="Datagrams"))["messages"]["fate"])
    assert set(outcomes) >= {0, LOST, LATE, TWICE}
    assert outcomes.most_common(1)[0][0] == 0


def test_election_and_an_entry_are_explained() -> None:
    """The events of a small run have the right explanations, and every message arrives."""
    records: list[Record] = []
    with Cluster(3, seed=1, record=records.append) as cluster:
        leader = cluster.start().leader()
        index = cluster.propose("a").index
        cluster.advance(0.3)
        followers = sorted(cluster.others(leader))
    page = make_page(
        map(dump_record, records),
        title="An election",
        labels={(index, 1): "a"},
        notes=[Note(len(records), "The end")],
        failures=[Failure("it is broken")],
    )
    data = data_of(page)
    texts = texts_of(data)
    wanted = [
        f"{leader} has heard no leader, and asks whether it could win",
        f"{leader} is a candidate in term 1",
        f"{followers[0]} votes for {leader}",
        f"{leader} is the leader of term 1, and appends entry 1",
        f"{leader} commits entries up to 1",
        f"{leader} appends entry {index} (a)",
        f"{followers[0]} appends entry {index} (a)",
        f"{leader} commits entries up to {index}",
        f"{followers[0]} learns that entries up to {index} are committed",
        "The end",
        "it is broken",
    ]
    positions = [texts.index(text) for text in wanted]
    assert positions == sorted(positions)
    assert set(data["messages"]["fate"]) == {0}


@pytest.mark.slow
def test_recorded_partition_is_shown_from_its_beginning_to_its_end() -> None:
    """A follower sends little, so lost messages would not show the whole time. Notes before and after are outside of it."""
    recording = Recording()
    with Cluster(3, seed=2, record=recording) as cluster:
        leader = cluster.start().leader()
        away = max(cluster.settle().others(leader))
        recording.note("before")
        cluster.partition({away}).advance(0.2)
        recording.note("begins")
        cluster.advance(3)
        recording.note("ends")
        cluster.heal().settle()
        recording.note("after")
        data = data_of(recording.page("A partition", cluster.world))
    texts = texts_of(data)
    before, begins, ends, after = (texts.index(note) for note in ("before", "begins", "ends", "after"))
    links = {(link[0], link[1]) for link in data["cuts"]}
    assert links == {link for other in cluster.others(away) for link in ((away, other), (other, away))}
    ((first, last),) = {tuple(cut[2:]) for cut in data["cuts"]}
    assert before < first < begins < ends <= last < after


@pytest.mark.slow
def test_partition_is_found_in_the_lost_messages() -> None:
    """Traces of other implementations may not record the state of the network."""
    records: list[Record] = []
    with Cluster(3, seed=2, record=records.append) as cluster:
        leader = cluster.start().leader()
        cluster.settle().partition({leader}).advance(1)
        cluster.heal().advance(1).settle()
    lines = [json.loads(dump_record(record)) for record in records]
    for line in lines:
        line.pop("cut", None)
    data = data_of(make_page(map(json.dumps, lines), title="A partition"))
    apart = {frozenset(cut[:2]) for cut in data["cuts"]}
    assert apart == {frozenset((leader, other)) for other in cluster.others(leader)}


def test_text_of_users_cannot_end_the_script() -> None:
    page = make_page(hostile_trace(), title=HOSTILE)
    assert HOSTILE not in page
    assert len(re.findall("<script", page)) == 2
    data = data_of(page)
    assert data["title"] == HOSTILE
    assert data["labels"] == {"1.1": HOSTILE}


@pytest.mark.parametrize("now_ns", [0, 1_790_000_000_000_000_000])
def test_times_are_shown_from_the_first_record_on(now_ns) -> None:
    """A trace of real nodes may have the times of a system clock, which JavaScript cannot represent exactly."""
    records = [json.loads(line) for line in hostile_trace()]
    lines = [json.dumps(record | {"t_ns": now_ns + record.get("t_ns", 0)}) for record in records]
    assert data_of(make_page(lines, title="real times"))["times"] == [0, 1, 0, 0]


def test_joiners_count_as_nodes(tmp_path):
    trace = tmp_path / "run.jsonl"
    trace.write_text('{"type": "header", "voters": [1, 2, 3], "joiners": [4, 5]}')
    for command in ("replay", "check-trace"):
        assert "of 5 nodes" in invoke(command, str(trace)).stdout


@pytest.mark.slow
def test_replay_writes_the_page_and_names_the_violation(tmp_path: Path) -> None:
    trace = tmp_path / "run.jsonl"
    trace.write_bytes(b"\n".join(trace_with_a_violation()))
    output = tmp_path / "page.html"
    result = invoke("replay", str(trace), "--output", str(output))
    assert (result.exit_code, result.stderr) == (0, "")
    data = data_of(output.read_text("utf-8"))
    assert "votes for" in texts_of(data)[-1]
    assert texts_of(data)[-1] in result.stdout
    report = json.loads(invoke("replay", str(trace), "--json").stdout)
    assert report["page"] == str(tmp_path / "run.html")
    assert report["violation"] == texts_of(data)[-1]


def test_rejection_of_an_unknown_node_is_no_valid_trace(tmp_path: Path) -> None:
    *lines, last = hostile_trace()
    trace = tmp_path / "run.jsonl"
    trace.write_bytes(b"\n".join([*lines, json.dumps(json.loads(last) | {"rejected": [[9, 1]]}).encode()]))
    result = invoke("replay", str(trace))
    assert result.exit_code == 1
    assert "rejected names a node that is no voter and no joiner: [9, 1]" in result.stderr


def test_replay_rejects_invalid_trace(tmp_path: Path) -> None:
    trace = tmp_path / "run.jsonl"
    trace.write_text("{}")
    result = invoke("replay", str(trace))
    assert result.exit_code == 1
    assert result.stderr.startswith(f"totora replay: {trace} is not a trace: line 1: ")
    assert not (tmp_path / "run.html").exists()
