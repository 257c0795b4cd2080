"""Errors of a state machine reach a client as they were raised."""

import sys
from typing import Any
from unittest.mock import patch

import msgspec
import pytest

from totora.errors import CommandFailed, QueryFailed, RemoteError, ResultTooLarge
from totora.raft.wire.results import KeptOutcome, decode_results, encode_for_client, encode_results


class SoldOut(Exception):
    """Its constructor takes something else than the sentence in `args`."""

    def __init__(self, sku: str) -> None:
        super().__init__(f"{sku} is sold out")
        self.sku = sku


class TooFew(Exception):
    """Without attributes, and with two arguments."""

    def __init__(self, sku: str, left: int) -> None:
        super().__init__(f"{left} of {sku} are left")


class Holding(Exception):
    """With an attribute that cannot be sent."""

    def __init__(self, thing: object) -> None:
        super().__init__(thing)
        self.thing = thing


def over_the_wire(error: Exception, **changed: Any) -> Exception:
    packages = frozenset((__name__.partition(".")[0],))
    sys.modules.setdefault(__name__, sys.modules[type(error).__module__])
    results = encode_results([CommandFailed(7, error)])
    raised = tuple(msgspec.structs.replace(each, **changed) for each in results.raised)
    (outcome,) = decode_results(msgspec.structs.replace(results, raised=raised), 7, packages)
    assert isinstance(outcome, CommandFailed)
    return outcome.error


def noted(error: Exception) -> Exception:
    error.add_note("while the shelf was empty")
    return error


@pytest.mark.parametrize(
    "error",
    [
        SoldOut("pear"),
        TooFew("pear", 2),
        KeyError("pear"),
        FileNotFoundError(2, "No such file"),
        noted(SoldOut("fig")),
    ],
    ids=repr,
)
def test_error_round_trip(error: Exception) -> None:
    arrived = over_the_wire(error)
    assert type(arrived) is type(error)
    assert (str(arrived), arrived.args, vars(arrived)) == (str(error), error.args, vars(error))


def test_error_without_attributes_uses_constructor() -> None:
    """Such nodes are of 55eaf35."""
    assert over_the_wire(KeyError("pear"), fields=None).args == ("pear",)
    assert isinstance(over_the_wire(TooFew("pear", 2), fields=None), RemoteError)


def test_unencodable_error_is_sent_as_text() -> None:
    assert isinstance(over_the_wire(Holding(object())), RemoteError)


def encode_within(limit_bytes, outcomes):
    with patch("totora.raft.wire.results.RESULTS_BYTES_MAX", limit_bytes):
        return encode_for_client(outcomes)


def test_only_results_that_do_not_fit_are_replaced_by_an_error() -> None:
    """A batch has the results of many callers: the others get theirs."""
    results = encode_within(400, [b"a", bytes(2_000), 7, bytes(90)])
    small, large, number, other = decode_results(results, 5, frozenset())
    values = [
        msgspec.msgpack.decode(each) for each in (small, number, other) if isinstance(each, msgspec.Raw)
    ]
    assert values == [b"a", 7, bytes(90)]
    assert isinstance(large, CommandFailed)
    assert str(large.error) == str(ResultTooLarge(2_003, 100))
    assert len(results.values) <= 400


LARGE_ERROR = SoldOut("x" * 2_000)


@pytest.mark.parametrize(
    ("outcome", "kind"),
    [
        (bytes(2_000), ResultTooLarge),
        (KeptOutcome(encode_results([bytes(2_000)])), ResultTooLarge),
        (CommandFailed(0, LARGE_ERROR), RemoteError),
        (QueryFailed(LARGE_ERROR), RemoteError),
        (KeptOutcome(encode_results([CommandFailed(0, LARGE_ERROR)])), RemoteError),
    ],
    ids=["result", "result with a key", "error", "error of a query", "error with a key"],
)
def test_only_a_command_that_succeeded_is_said_to_have_taken_effect(outcome, kind) -> None:
    """A transactional command that raises is undone."""
    results = encode_within(900, [outcome])
    (failed,) = decode_results(results, 1, frozenset())
    assert results.size_bytes <= 900
    assert type(failed.error) is kind
    assert ("took effect" in str(failed.error)) == (kind is ResultTooLarge)
    assert ("raised SoldOut" in str(failed.error)) == (kind is RemoteError)


def test_errors_count_towards_the_size_of_a_message() -> None:
    """An error carries its text and its arguments."""
    small = CommandFailed(0, ValueError("small"))
    results = encode_within(900, [CommandFailed(0, ValueError("x" * 2_000)), small, 7])
    large, other, number = decode_results(results, 1, frozenset())
    assert isinstance(large, CommandFailed)
    assert isinstance(large.error, RemoteError)
    assert isinstance(other, CommandFailed)
    assert other.error.args == ("small",)
    assert isinstance(number, msgspec.Raw)
    assert msgspec.msgpack.decode(number) == 7
