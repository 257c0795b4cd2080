"""Tests of the validation of user requests. Invalid requests are refused immediately, with an error that contains the remedy."""

from collections.abc import Callable
from typing import Any

import pytest

from totora.config import SECONDS_MAX
from totora.errors import InvalidRequest, Overloaded
from totora.raft.session.requests import (
    AppendRequest,
    Err,
    IndexRange,
    Leased,
    Level,
    Ok,
    Stale,
    append_request,
    index_range,
    level_of,
    timeout_ns_of,
)


@pytest.mark.parametrize(
    ("construct", "why"),
    [
        (lambda: index_range(0, 3), "invalid range 0 to 3: the first index is at least 1"),
        (lambda: index_range(-2, 3), "at least 1"),
        (lambda: index_range(5, 4), "invalid range 5 to 4: .* not above the last"),
        (lambda: IndexRange(3, 0), "invalid range 3 to 0"),
        (lambda: append_request([]), "at least one entry"),
        (lambda: append_request(()), "at least one entry"),
        (lambda: append_request({"a": 1}), r"write \[entry\]"),
        (lambda: index_range(0), "at least 1"),
        (lambda: append_request("text"), r"write \[entry\]"),
        (lambda: append_request(b"bytes"), r"write \[entry\]"),
        (lambda: append_request(bytearray(b"bytes")), r"write \[entry\]"),
        (lambda: append_request(memoryview(b"bytes")), r"write \[entry\]"),
        (
            lambda: append_request(["a"], prev_log_index=3),
            "both prev_log_index and prev_log_term, or neither",
        ),
        (lambda: append_request(["a"], prev_log_term=3), "both prev_log_index and prev_log_term, or neither"),
        (lambda: append_request(["a"], prev_log_index=-1, prev_log_term=0), "at least 0"),
        (lambda: append_request(["a"], prev_log_index=0, prev_log_term=-1), "at least 0"),
        (lambda: AppendRequest(["a"], 1), "both"),
        (lambda: index_range(1, 2**63), "end_index is a whole number"),
        (lambda: index_range(True, 2), "start_index is a whole number"),
        (lambda: Stale(0), "max_age_s is a positive number"),
        (lambda: Stale(True), "max_age_s is a positive number"),
        (lambda: Stale(float("nan")), "max_age_s is a positive number"),
        (lambda: Stale(SECONDS_MAX + 1), "max_age_s is a positive number"),
        (lambda: level_of("stale"), r"read is Stale\(max_age_s\), Leased\(\), or None"),
        (lambda: timeout_ns_of("1"), "timeout_s is a number of seconds"),  # type: ignore[arg-type]
    ],
)
def test_invalid_requests_are_rejected(construct: Callable[[], Any], why: str) -> None:
    with pytest.raises(InvalidRequest, match=why):
        construct()


def test_request_constructors() -> None:
    assert index_range(1, 1) == IndexRange(1, 1)
    plain = append_request(["a", "b"])
    assert plain == AppendRequest(["a", "b"])
    assert plain.condition is None
    assert append_request(["a"], prev_log_index=0, prev_log_term=0).condition == (0, 0)
    assert append_request(("a",), prev_log_index=7, prev_log_term=2).condition == (7, 2)


def test_unwrap_returns_or_raises() -> None:
    assert Ok([1]).unwrap() == [1]
    error = Overloaded(5)
    with pytest.raises(Overloaded) as raised:
        Err(error).unwrap()
    assert raised.value is error


def test_levels_of_reads() -> None:
    assert level_of(None) == Level(max_age_ns=0, leased=False)
    assert level_of(Leased()) == Level(max_age_ns=0, leased=True)
    assert level_of(Stale(1.5)) == Level(max_age_ns=1_500_000_000, leased=False)
    assert level_of(Stale(1e-12)).max_age_ns == 1


def test_timeout_is_limited_to_what_a_message_can_contain() -> None:
    assert timeout_ns_of(0.25) == 250_000_000
    assert timeout_ns_of(-1) == 0
    assert timeout_ns_of(float("inf")) == round(SECONDS_MAX * 1e9)


def test_condition_may_come_first() -> None:
    assert append_request(7, 2, ["a"]) == append_request(["a"], prev_log_index=7, prev_log_term=2)
    assert append_request(0, 0, ["a"]).condition == (0, 0)
    assert append_request(7, 2, entries=["a"]) == append_request(7, 2, ["a"])
    assert append_request(7, prev_log_term=2, entries=["a"]) == append_request(7, 2, ["a"])
    assert append_request(entries=["a"]) == append_request(["a"])
    assert append_request(entries=["a"], prev_log_index=7, prev_log_term=2) == append_request(7, 2, ["a"])
    for arguments in (["a"], 7, 2), (7, ["a"]), ():
        with pytest.raises(TypeError, match="write append_request"):
            append_request(*arguments)
