"""A timer has no caller, so its error must reach the log and the test in its original form."""

import logging
import traceback
import warnings
from datetime import timedelta

import pytest

from totora import (
    CommandFailed,
    Context,
    LocalFailure,
    NodeStopped,
    Replicated,
    Service,
    Transactional,
    command,
    query,
)
from totora.classes.declaring import late_chains
from totora.errors import RemoteError

pytestmark = pytest.mark.slow


class OddError(Exception):
    def __repr__(self):
        raise TypeError

    __str__ = __repr__


def stop_in_generator():
    yield next(iter(()))


ERRORS = {
    each.__name__: each for each in (StopIteration, StopAsyncIteration, KeyError, RuntimeError, OddError)
}


def program(base):
    class Alarms(base):
        has_rung: bool

        @command
        def set(self, error: str) -> None:
            Context(self).after(60, self.ring, error)

        @command
        def ring(self, error: str) -> None:
            if error == "RuntimeError":
                list(stop_in_generator())
            if error:
                raise ERRORS[error]
            self.has_rung = True

        @command
        def nightly(self) -> None:
            ctx = Context(self)
            ctx.at(ctx.now - timedelta(days=1), self.nightly)

        @query
        def look(self) -> bool:
            return self.has_rung

    alarms = Alarms()
    return alarms, Service(alarms)


@pytest.mark.parametrize("base", [Replicated, Transactional])
def test_error_of_a_timer_keeps_its_class_and_traceback(base, caplog):
    alarms, service = program(base)
    with service.testing():
        for name, kind in ERRORS.items():
            caplog.clear()
            alarms.set.wait(name)
            with pytest.warns(RuntimeWarning, match=f"the timer for Alarms.ring raised {name}") as warned:
                service.advance(61)
            assert [each.filename for each in warned] == [__file__]
            (record,) = (each for each in caplog.records if getattr(each, "event", "") == "timer_failed")
            # The event loop formats `exc_info`, so it must not get an error whose text runs code of the user.
            logged = RemoteError if (base, kind) == (Transactional, OddError) else kind
            assert (record.levelno, record.fields["cause"]) == (logging.ERROR, name)
            assert record.exc_info[0] is logged
            assert traceback.extract_tb(record.exc_info[2])[-1].name == "ring"
            assert record.fields["traceback"].endswith("in ring")
            assert "exc_info" not in record.fields


def test_filter_makes_a_failed_timer_fail_the_test():
    alarms, service = program(Transactional)

    def test():
        with service.testing():
            alarms.set.wait("KeyError")
            service.advance(61)

    with warnings.catch_warnings(action="error"), pytest.raises(RuntimeWarning, match="raised KeyError"):
        test()


def test_error_of_a_call_with_a_key_names_no_wrong_entry():
    alarms, service = program(Transactional)
    with service.testing():
        for _ in range(2):
            with pytest.raises(CommandFailed, match=r"the command( at [1-9]\d*)?: StopIteration") as raised:
                alarms.ring.using(key="k").wait("StopIteration")
            assert "in ring" in str(raised.value.error.__cause__)


def test_advance_passes_an_endless_chain(monkeypatch, caplog):
    monkeypatch.setattr(late_chains, "ENDLESS_LINKS", 2 * late_chains.LINKS)
    alarms, service = program(Transactional)
    with service.testing():
        alarms.set.wait("")
        alarms.nightly.wait()
        service.advance(3_600)
        assert alarms.look.wait()
    assert "keeps setting timers for Alarms.nightly at times that have passed, by 86,400.000 s" in caplog.text


@pytest.mark.filterwarnings("ignore::RuntimeWarning")
@pytest.mark.parametrize("error", [LocalFailure("the disk is full"), SystemExit(3)], ids=repr)
def test_advance_ends_if_a_timer_stops_the_node(error):
    class Exits(Replicated):
        @command
        def set(self) -> None:
            Context(self).after(60, self.ring)

        @command
        def ring(self) -> None:
            raise error

    def advance():
        with service.testing():
            exits.set.wait()
            service.advance(120)

    service = Service(exits := Exits())
    with pytest.raises(NodeStopped):
        advance()
