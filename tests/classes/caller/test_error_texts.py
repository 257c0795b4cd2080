"""Python's texts may have lone surrogates, which UTF-8 does not allow. No error with one stops a node."""

import json
import warnings

import pytest

from support.waiting import HANG_S
from totora import Context, NotYet, RemoteError, Replicated, ResultLost, Service, Settings, command, query

pytestmark = pytest.mark.slow

HALF = "\ud83d"
ESCAPED = "\\ud83d"


class Refused(Exception):
    def __init__(self, text):
        super().__init__("refused")
        self.details = {text: [text]}


class Described(Exception):
    def __str__(self):
        return HALF


def in_named_function(text):
    def fail():
        raise ValueError("plain")

    fail.__code__ = fail.__code__.replace(co_name=text, co_filename=text)
    fail()


def throw(error):
    raise error


PLACES = {
    "argument": lambda text: throw(ValueError(f"unknown {text}")),
    "key": lambda text: {}[text],
    "attribute": lambda text: throw(Refused(text)),
    "text": lambda text: throw(Described()),
    "class": lambda text: throw(type("Odd", (Exception,), {"__qualname__": text, "__module__": text})()),
    "function": in_named_function,
    "inner": lambda text: throw(ValueError(KeyError(text), ValueError(text))),
    "group": lambda text: throw(ExceptionGroup(text, [ValueError(text)])),
    "not yet": lambda text: throw(NotYet(text)),
    "result": lambda text: text,
}


class Orders(Replicated):
    attempts: int

    @command
    def place(self, place: str, body: str) -> str:
        self.attempts += 1
        return PLACES[place](json.loads(body))

    @command
    def place_later(self, place: str, body: str) -> None:
        Context(self).after(1, self.place, place, body)

    @query
    def find(self, place: str, body: str) -> str:
        return PLACES[place](json.loads(body))

    @query
    def count(self) -> int:
        return self.attempts


@pytest.fixture(scope="module")
def running():
    orders = Orders()
    service = Service(orders, settings=Settings(request_timeout_s=HANG_S))
    with service.testing():
        yield service, orders


def error_of(call, place):
    with warnings.catch_warnings():
        warnings.simplefilter("ignore")  # The command changes the state and then raises.
        with pytest.raises(Exception) as raised:  # noqa: PT011
            call.wait(place, json.dumps(HALF))
    return raised.value


@pytest.mark.filterwarnings("ignore::RuntimeWarning")
@pytest.mark.parametrize("place", PLACES)
def test_node_continues_after_commands_queries_and_timers(running, place):
    service, orders = running
    before = orders.count.wait()
    error = error_of(orders.place, place)
    assert isinstance(
        error, ValueError | KeyError | TypeError | Refused | Described | NotYet | RemoteError | ExceptionGroup
    )
    if place == "not yet":
        error_of(orders.find.using(timeout_s=0.3), place)
    elif place == "result":  # Only a command has an effect that its error must report.
        assert isinstance(error, ResultLost)
        assert isinstance(error, RemoteError)
        assert type(error_of(orders.find, place)) is RemoteError
    else:
        assert type(error_of(orders.find, place)) is type(error)
    orders.place_later.wait(place, json.dumps(HALF))
    service.advance(2)
    assert orders.count.wait() == before + 2


def test_error_keeps_its_class_and_has_an_escape_sequence(running):
    _, orders = running
    assert repr(error_of(orders.place, "argument")) == repr(ValueError(f"unknown {ESCAPED}"))
    assert repr(error_of(orders.place, "key")) == repr(KeyError(ESCAPED))
    assert error_of(orders.place, "attribute").details == {ESCAPED: [ESCAPED]}


def test_log_and_warning_of_a_failed_timer_have_an_escape_sequence(caplog):
    orders = Orders()
    service = Service(orders, settings=Settings(request_timeout_s=HANG_S))
    with service.testing(), warnings.catch_warnings(record=True, action="always") as warned:
        orders.place_later.wait("argument", json.dumps(HALF))
        service.advance(2)
    for text in caplog.text, "".join(str(each.message) for each in warned):
        assert f"ValueError: unknown {ESCAPED}" in text
        assert HALF not in text
