"""Tests of when a node passes the requests that it has collected to its engine."""

from collections import deque
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from totora.raft.node.requests.flushing import COLLECT_NS_MAX, Flusher


def groups_of(senders: str, iteration_ns: int) -> list[str]:
    """Each character is an iteration. A letter: a request of that client. A star: one of this process. A dot: none."""
    ready, groups, now_ns = deque(), [""], 0
    clock = SimpleNamespace(now_ns=lambda: now_ns, call_soon=ready.append)
    flusher = Flusher(clock, SimpleNamespace(opened=[]), lambda: groups.append(""))
    clients = {sender: Mock() for sender in senders}
    for sender in senders:
        groups[-1] += sender
        if sender == "*":
            flusher.flush_soon()
        if sender != ".":
            flusher.collect()
            flusher.came_from(clients[sender])
        now_ns += iteration_ns
        for _ in range(len(ready)):
            ready.popleft()()
    assert not ready, "an idle node must not keep its event loop busy"
    return groups[:-1]


@pytest.mark.parametrize(
    ("groups", "iteration_ns"),
    [
        pytest.param(["abc.", "ab."], 1, id="clients share a flush until an iteration brings nothing"),
        pytest.param(["a.", "a", "a"], 1, id="a single client does not wait"),
        pytest.param(["ab*", "*", "ab."], 1, id="a group of this process ends with its iteration"),
        pytest.param(["abab", "abab"], COLLECT_NS_MAX // 4, id="a flood does not delay the flush for ever"),
        pytest.param(["a", "b"], COLLECT_NS_MAX, id="nothing waits for a second slow iteration"),
    ],
)
def test_requests_wait_only_while_more_clients_follow(groups: list[str], iteration_ns: int) -> None:
    assert groups_of("".join(groups), iteration_ns) == groups
