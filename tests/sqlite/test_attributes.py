"""A command or query cannot keep state on `self`, but can use constants, and what other threads change."""

import asyncio
import copy
import heapq
import itertools
import json
import logging
import pickle
import threading
from collections import ChainMap, Counter, OrderedDict, UserDict, defaultdict, deque
from contextlib import closing
from functools import cache, cached_property, lru_cache, wraps
from unittest import mock
from weakref import WeakValueDictionary

import pytest

from totora import ConfigurationError, Node, Service, SqlDatabase, SqliteMachine, command, query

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


class Recent(OrderedDict):
    def __init__(self, size):
        super().__init__()
        self.size = size


class Taxes(dict):
    def __missing__(self, key):
        return 19


BLANK = [
    {},
    [],
    set(),
    Counter(),
    OrderedDict(),
    defaultdict(int),
    deque(maxlen=5),
    UserDict(),
    Taxes(),
    {1: 0},
    [None],
]
ARGUMENTS = [(), (1,), (0, 9), (9, 9), ([1],), ({1},), ({1: 7},)]
NOT_FOR_PROGRAMS = {"__class__", "__setattr__", "__delattr__", "__sizeof__", "__getitem__", "__missing__"}


@pytest.mark.parametrize("original", BLANK, ids=repr)
def test_each_method_of_a_blank_collection_is_refused_or_works_as_usual(original):
    """Python's own collection shows which calls are changes, and what the others return."""

    def outcome(collection, name, arguments):
        try:
            result = getattr(collection, name)(*arguments)
        except Exception as error:
            return type(error)
        return result if isinstance(result, int | str) else type(result)

    notes = notes_with(copy.deepcopy(original), None)
    refused = 0
    for name, arguments in itertools.product(set(dir(original)) - NOT_FOR_PROGRAMS, ARGUMENTS):
        plain, found = copy.deepcopy(original), []
        expected = outcome(plain, name, arguments)
        type(notes).use = lambda self: found.append(outcome(self.kept, name, arguments))  # noqa: B023
        try:
            notes.read.direct()
            assert plain == original, name
        except ConfigurationError:
            refused += 1
            assert plain != original, name
        assert (found, notes.kept) == ([expected], original), name
    assert refused


CHANGES = {
    "assignment": (0, lambda self: setattr(self, "kept", self.kept + 1)),
    "late value": (None, lambda self: setattr(self, "kept", 1)),
    "new attribute": (0, lambda self: setattr(self, "other", 1)),
    "deletion": (0, lambda self: delattr(self, "kept")),
    "vars": (0, lambda self: vars(self).update(kept=1)),
    "first item": ({}, lambda self: self.kept.setdefault("a", 1)),
    "counter": ({"hits": 0}, lambda self: self.kept.update(hits=1)),
    "heap": ([], lambda self: heapq.heappush(self.kept, 1)),
    "subclass": (Taxes(), lambda self: self.kept.update(a=1)),
    "list of dicts": ([{}, {}], lambda self: self.kept[1].update(a=1)),
    "before an error": ({}, lambda self: self.kept.setdefault("a", 1) / 0),
    "nested": ({"users": {}}, lambda self: self.kept.get("users").update(a=1)),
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


def test_subclass_with_a_constructor_keeps_its_settings_and_is_guarded():
    notes = notes_with(Recent(5), lambda self: self.kept.size)
    assert notes.read.direct() == 5
    with pytest.raises(ConfigurationError, match=REFUSAL):
        notes_with(Recent(5), lambda self: self.kept.update(a=1)).read.direct()


@pytest.mark.parametrize("original", [*COLLECTIONS, ChainMap(), {"admins": [], "limit": 5}], ids=repr)
def test_call_gets_the_original_of_any_other_collection(original):
    assert notes_with(original, lambda self: self.kept is original).read.direct()


def test_testing_warns_of_a_change_of_any_other_collection():
    notes = notes_with({"limit": 5}, lambda self: self.kept.update(limit=self.kept["limit"] + 1))
    with Service(machine=notes).testing():
        for call in notes.add, notes.read:
            with pytest.warns(Warning, match=r"self\.kept has changed during Notes\."):
                call.wait()


def test_property_may_return_a_new_list_and_write_to_a_table():
    class Texts(Notes):
        @property
        def texts(self):
            return [text for (text,) in self.db.execute("SELECT text FROM notes WHERE text != 'a'")]

        @texts.setter
        def texts(self, texts):
            self.db.executemany("INSERT INTO notes VALUES (?)", zip(texts))

        def use(self):
            self.texts += ["b"]
            return self.texts

    assert Texts().add.direct() == ["b"]


def test_coroutine_in_another_thread_may_assign():
    async def renew(self):
        self.kept = "new"

    def use(self):
        future = asyncio.run_coroutine_threadsafe(renew(self), loop)
        thread = threading.Thread(
            target=lambda: loop.run_until_complete(asyncio.wrap_future(future, loop=loop))
        )
        thread.start()
        thread.join()
        return future.result() or self.kept

    with closing(asyncio.new_event_loop()) as loop:
        assert notes_with(None, use).read.direct() == "new"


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


def test_reading_a_defaultdict_is_no_change():
    notes = notes_with(defaultdict(lambda: defaultdict(lambda: 19)), lambda self: self.kept["a"]["b"])
    assert notes.read.direct() == 19


def test_loggers_mocks_counters_and_other_threads_work():
    shared = {}

    def use(self):
        logger, mailer, counter = self.kept
        logger.debug("sending")
        mailer.send(next(counter))
        assert not self.settings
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


@pytest.mark.parametrize("is_closure", [False, True])
def test_method_that_a_constructor_caches_is_refused(is_closure):
    notes = Notes()
    notes.use = cache((lambda: notes.db) if is_closure else notes.use)
    with pytest.raises(ConfigurationError, match=r"Notes\.use is cached"), Service(machine=notes).testing():
        pass


def test_only_a_class_with_methods_of_the_user_pays_for_the_guard():
    class OnlyConnections(SqlDatabase, since=2):
        tables = "CREATE TABLE notes (text)"

    class OwnReads(OnlyConnections):
        @query
        def count(self) -> int:
            return 0

    kinds = SqlDatabase, OnlyConnections, OwnReads, Notes
    assert [kind.__getattribute__ is object.__getattribute__ for kind in kinds] == [True, True, False, False]


def test_class_with_apply_keeps_its_attributes():
    class Counting(SqliteMachine):
        calls = 0

        def apply(self, _: str) -> int:
            self.calls += 1
            return self.calls

        def query(self, _: None) -> None: ...

    with (service := Service(machine=Counting())).testing():
        assert service.wait(service.apply, "a") == 1


@pytest.mark.parametrize("flag", [False, "", b"", 0, None])
def test_cache_with_a_flag_cannot_be_filled(flag):
    class Flagged(SqliteMachine):
        tables = "CREATE TABLE t (a)"

        def __init__(self):
            self.cache = {"rows": set(), "loaded": flag}

        @query
        def load(self) -> None:
            self.cache["loaded"] = True

    service = Service(machine=Flagged())
    with service.testing(), pytest.raises(ConfigurationError, match=r"cannot change self\.cache"):
        service.machine.load.wait()


def test_first_direct_call_of_another_method_is_no_change(recwarn):
    class Nested(SqliteMachine):
        tables = "CREATE TABLE t (a)"

        @query
        def count(self) -> int:
            return 7

        @command
        def add(self) -> int:
            return self.count.direct()

    service = Service(machine=Nested())
    with service.testing():
        assert service.machine.add.wait() == 7
    assert not recwarn
