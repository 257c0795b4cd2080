"""A command or query cannot keep state on `self`, but can use constants, and what other threads change."""

import copy
import itertools
import json
import logging
import pickle
import threading
from collections import Counter, OrderedDict, UserDict, defaultdict, deque
from contextlib import suppress
from functools import cache, cached_property, lru_cache, wraps
from unittest import mock
from weakref import WeakValueDictionary

import pytest

from totora import ConfigurationError, Node, Service, SqlDatabase, SqliteMachine, command, query
from totora.sqlite.methods.attributes import ITEMS_MAX

REFUSAL = r"cannot change self\.\w+, .* keep the data in a table"


class Notes(SqlDatabase):
    tables = "CREATE TABLE notes (text)"

    def use(self):
        """Tests replace this."""

    @command
    def add(self) -> object:
        self.db.execute("INSERT INTO notes VALUES ('a')")
        return self.use()

    @query
    def read(self) -> object:
        return self.use()

    @query
    def count(self) -> int:
        return self.db.execute("SELECT count(*) FROM notes").fetchone()[0]


def notes_with(value, use):
    notes = type("Notes", (Notes,), {"use": use})()
    notes.kept = value
    return notes


COLLECTIONS = [
    {1: 2, 3: 4},
    [3, 1, 2],
    {1, 3},
    Counter({1: 2, 3: 4}),
    OrderedDict({1: 2, 3: 4}),
    defaultdict(int, {1: 2, 3: 4}),
    deque([3, 1, 2], 5),
]
ARGUMENTS = [(), (1,), (2,), (9,), (0, 9), (9, 9), ([1],), ({1},), ({9},), ({1: 7},), ({9: 9},)]
NOT_FOR_PROGRAMS = {"__init__", "__class__", "__missing__", "__setattr__", "__delattr__"}


@pytest.mark.parametrize("original", COLLECTIONS, ids=lambda each: type(each).__name__)
def test_each_method_of_a_collection_is_refused_or_changes_nothing(original):
    """Python's own collection shows which calls are changes."""

    def use(self):
        for name, arguments in itertools.product(set(dir(original)) - NOT_FOR_PROGRAMS, ARGUMENTS):
            plain = copy.copy(original)
            with suppress(Exception):
                getattr(plain, name)(*arguments)
                if repr(plain) != repr(original) and name != "__getitem__":
                    changes.append(name)
                    with pytest.raises(ConfigurationError, match=REFUSAL):
                        getattr(self.kept, name)(*arguments)

    changes = []
    notes = notes_with(copy.copy(original), use)
    notes.read.direct()
    assert "clear" in changes
    assert notes.kept == original


CHANGES = {
    "assignment": (0, lambda self: setattr(self, "kept", self.kept + 1)),
    "late value": (None, lambda self: setattr(self, "kept", 1)),
    "new attribute": (0, lambda self: setattr(self, "other", 1)),
    "deletion": (0, lambda self: delattr(self, "kept")),
    "vars": (0, lambda self: vars(self).update(kept=1)),
    "first item": ({}, lambda self: self.kept.setdefault("a", 1)),
    "largest dict": (dict.fromkeys(range(ITEMS_MAX)), lambda self: self.kept.update({1: 1})),
    "nested": ({"users": {}}, lambda self: self.kept["users"].update(a=1)),
    "default value": (defaultdict(list), lambda self: self.kept["a"].append(1)),
    "other mapping": (UserDict(), lambda self: self.kept.update(a=1)),
    "weak mapping": (WeakValueDictionary(), lambda self: self.kept.update(a=Notes)),
}


@pytest.mark.parametrize(("value", "change"), CHANGES.values(), ids=CHANGES)
def test_call_fails_before_the_change(value, change):
    notes = notes_with(copy.deepcopy(value), change)
    for call in notes.add, notes.read:
        with pytest.raises(ConfigurationError, match=REFUSAL):
            call.direct()
    assert (notes.kept, notes.count.direct()) == (value, 0)


@pytest.mark.slow
@pytest.mark.parametrize("is_test", [False, True])
def test_node_and_test_refuse_a_change_of_the_object_or_its_class(is_test, tmp_path):
    notes = type("Notes", (Notes,), {"cache": {}, "use": lambda self: self.cache.update(a=1)})()
    address = "127.0.0.1", 1
    with (
        Service(machine=notes).testing()
        if is_test
        else Node(1, {1: address}, bind=(address[0], 0), machine=notes, data_dir=tmp_path)
    ):
        for call in notes.add, notes.read:
            with pytest.raises(ConfigurationError, match=REFUSAL):
                call.wait()
        assert (notes.cache, notes.count.wait()) == ({}, 0)


@pytest.mark.parametrize("original", COLLECTIONS, ids=lambda each: type(each).__name__)
def test_constant_can_be_read_and_its_copies_changed(original):
    def use(self):
        assert isinstance(self.kept, type(original))
        pickled = pickle.loads(pickle.dumps(self.kept))  # noqa: S301
        for own in self.kept.copy(), copy.copy(self.kept), copy.deepcopy(self.kept), pickled:
            assert own == original
            own.clear()
        return len(self.kept)

    assert notes_with(original, use).read.direct() == len(original) > 0


def test_constants_can_be_parameters_and_results():
    def use(self):
        self.db.execute("SELECT :a", self.kept["named"])
        self.db.execute("SELECT ?", self.kept["listed"])
        self.kept["listed"][:].append(2)
        return (
            self.kept["named"],
            self.kept["listed"],
            self.kept["rates"]["unknown"],
            json.dumps(self.kept["named"]),
        )

    notes = notes_with({"named": {"a": 1}, "listed": [1], "rates": defaultdict(int)}, use)
    with Service(machine=notes).testing():
        for call in notes.add, notes.read:
            assert call.wait() == [{"a": 1}, [1], 0, '{"a": 1}']


def test_loggers_mocks_counters_and_other_threads_work():
    shared = {}

    def use(self):
        logger, mailer, counter = self.kept
        logger.debug("sending")
        mailer.send(next(counter))
        thread = threading.Thread(target=renew, args=[self])
        thread.start()
        thread.join()
        return self.token, self.settings["limit"]

    def renew(self):
        self.token = "new"
        self.settings["limit"] = 7

    notes = notes_with((logging.getLogger("notes"), mailer := mock.MagicMock(), itertools.count()), use)
    notes.settings = shared
    assert notes.add.direct() == ("new", 7)
    assert shared == {"limit": 7}
    mailer.send.assert_called_once_with(0)


def logged(function):
    return wraps(function)(lambda self: function(self))  # noqa: PLW0108


CACHES = {
    "cache": cache,
    "lru_cache": lru_cache(5),
    "cached_property": cached_property,
    "property": lambda function: property(cache(function)),
    "wrapped": lambda function: logged(cache(function)),
}


@pytest.mark.parametrize("decorate", CACHES.values(), ids=CACHES)
def test_class_with_a_cached_method_is_refused(decorate):
    mixin = type("Mixin", (), {"price": decorate(lambda self: 1)})
    with pytest.raises(ConfigurationError, match=r"Shop\.price is cached"):
        type("Shop", (mixin, Notes), {})
    type("Shop", (mixin, Notes), {"price": staticmethod(cache(abs)), "mailer": mock.Mock()})


def test_method_that_a_constructor_caches_is_refused():
    notes = Notes()
    notes.use = cache(notes.use)
    with pytest.raises(ConfigurationError, match=r"Notes\.use is cached"), Service(machine=notes).testing():
        pass


def test_class_with_apply_keeps_its_attributes():
    class Counting(SqliteMachine):
        calls = 0

        def apply(self, _: str) -> int:
            self.calls += 1
            return self.calls

        def query(self, _: None) -> None: ...

    with (service := Service(machine=Counting())).testing():
        assert service.wait(service.apply, "a") == 1
