"""Tests of the detection of set orders.

If the order of a set affects a state machine, the first run reports the line. Other uses are allowed.
"""

import importlib
import sys
import textwrap
from collections.abc import Callable, Iterator
from pathlib import Path
from types import ModuleType
from typing import Any, Final

import pytest

from totora.sim import Cluster, NondeterminismError, World
from totora.sim.determinism.guard import guarded
from totora.sim.determinism.instrumentation import instrument

type Write = Callable[..., ModuleType]


@pytest.fixture
def write(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Write]:
    """Return a function that writes modules of a user and imports the last one."""
    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.setattr(sys, "dont_write_bytecode", True)
    written: list[str] = []

    def modules(**texts: str) -> ModuleType:
        for name, text in texts.items():
            (tmp_path / f"{name}.py").write_text(textwrap.dedent(text))
        written.extend(texts)
        return importlib.import_module(written[-1])

    yield modules
    for name in written:
        sys.modules.pop(name, None)


def play(machine: Callable[[], Any]) -> None:
    with Cluster(1, seed=1, machine=machine) as cluster:
        cluster.start().apply("dan")


def named(machine: Callable[[], Any]) -> str:
    """Run the machine, and return the source line in the error."""
    with pytest.raises(NondeterminismError) as raised:
        play(machine)
    error = raised.value
    assert error.what == "the order of a set"
    assert str(error).startswith(f"{error.file}:{error.line}: ")
    assert "sorted(...)" in str(error) or "key=" in str(error)
    return Path(error.file).read_text().splitlines()[error.line - 1].strip()


# -- uses that depend on the order

CREW: Final = """
from collections import deque
from itertools import chain

class Sorted(set):
    def __iter__(self):
        return iter(sorted(super().__iter__()))

class Crew:
    def __init__(self):
        self.names = {"ann", "bob", "eve"}

    def apply(self, name):
        names = self.names = self.names | {name}
        log = []
        %s

    def query(self, query): ...
"""

FOUND: Final = (
    "for name in names: log.append(name)",
    "first, *others = names",
    "log += names",
    "log.extend(names)",
    "list(names)",
    "[*names, 'al']",
    "[name.upper() for name in names]",
    "dict.fromkeys(names, 0)",
    "{name: 0 for name in names}",
    "next(name for name in names if name)",
    "next(iter(names))",
    "names.pop()",
    "', '.join(names)",
    "dict(enumerate(names))",
    "deque(chain(['al'], names))",
    "print(*names)",
    "list(names | {'al'})",
    "{tuple(names)}",
    "list({(name, 1) for name in names})",
    "list({object() for name in names})",
    "list({8, 0})",
    "min(names, key=len)",
    "max(names, key=len)",
    "sorted(names, key=len)",
)


@pytest.mark.slow
@pytest.mark.parametrize("line", FOUND)
def test_set_order_dependency_reports_line(write: Write, line: str) -> None:
    assert named(write(crew=CREW % line).Crew) == line


PASSES: Final = (
    "for name in sorted(names): log.append(name)",
    "sorted([name for name in names if name])",
    "sorted([*names, *list(names)] + list(names))",
    "sorted(chain.from_iterable(name for name in names))",
    "sorted(names, key=lambda name: (len(name), name))",
    "min(names, key=lambda name: (len(name), name))",
    "min(names), max(name.upper() for name in names)",
    "len(names), sum(1 for name in names), len([name for name in names if name])",
    "any(names), all(name for name in names), 'ann' in names, 'ANN' in [name.upper() for name in names]",
    "set(names), frozenset(name for name in names), {name.upper() for name in names}, {*names}",
    "names | {'x'}, names & names, names - {'x'}, names ^ {'x'}, names <= names, names == names",
    "names.union(name for name in names), names.copy(), names.update([*names])",
    "list(names & {'ann'}), (names & {'bob'}).pop(), list(names & {'x'})",
    "[*{'a': 1, 'b': 2}], list('ab'), ['a', 'b'].pop(), ', '.join(['a', 'b'])",
    "list(Sorted(names))",
    "assert [name for name in names if name]",
)


@pytest.mark.slow
@pytest.mark.parametrize("line", PASSES)
def test_order_independent_use_is_allowed(write: Write, line: str) -> None:
    play(write(crew=CREW % line).Crew)


# -- modules that are checked


MODULES: Final = {
    "crew_words": """
        def listed(names):
            return list(names)              # here
        """,
    "crew_kinds": """
        import functools

        class command:
            def __init__(self, function):
                self.function = function

            def __get__(self, instance, owner=None):
                return self if instance is None else functools.partial(self.function, instance)

        def logged(function):
            def wrapper(*args):
                return function(*args)
            return wrapper

        class Base:
            def __init__(self):
                self.names = {"ann", "bob"}

            def apply(self, name):
                self.names.add(name)
                return len(self.act())

            def query(self, query): ...
        """,
    "crew": """
        import functools
        import crew_words
        from crew_kinds import Base, command, logged

        class Calls(Base):
            def act(self):
                return crew_words.listed(self.names)

        class Command(Base):
            @command
            def act(self):
                return [*self.names]        # here

        class Property(Base):
            @property
            def all(self):
                return [*self.names]        # here

            def act(self):
                return self.all

        class Decorated(Base):
            @logged
            def act(self):
                return [*self.names]        # here

        class Inherits(Decorated):
            pass

        class Cached(Base):
            @staticmethod
            @functools.cache
            def first(names):
                return [*names]             # here

            def act(self):
                return self.first(frozenset(self.names))

        class Dispatches(Base):
            @functools.singledispatchmethod
            def of(self, names): ...

            @of.register
            def _(self, names: set):
                return [*names]             # here

            def act(self):
                return self.of(self.names)

        class Part:
            def members(self, names):
                return [*names]             # here

        class Owns(Base):
            def __init__(self, part):
                super().__init__()
                self.part = part

            def act(self):
                return self.part.members(self.names)

        def made():
            return Owns(Part())

        class Begins(Base):
            def __init__(self):
                super().__init__()
                self.first = [*self.names]  # here
        """,
}


@pytest.fixture
def crew(write: Write) -> Any:
    return write(**MODULES)


@pytest.mark.slow
@pytest.mark.parametrize(
    "name",
    ["Calls", "Command", "Property", "Decorated", "Inherits", "Cached", "Dispatches", "made", "Begins"],
)
def test_called_user_modules_are_checked(crew: Any, name: str) -> None:
    """The function may be behind a descriptor with an attribute `function`, a decorator, or an object that the
    machine received.
    """
    assert named(getattr(crew, name)).endswith("# here")


def test_detection_works_without_cluster(crew: Any) -> None:
    async def scenario(world: World) -> None:
        await world.start_all()
        leader = await world.elected()
        await leader.running.apply("dan")

    with pytest.raises(NondeterminismError, match=r"crew_words\.py:3: listed goes through a set of str"):
        World(1, size=1, machine=crew.Calls).run(scenario)


def test_functions_are_restored(crew: Any) -> None:
    """This also applies to nested simulations. A replacement that another tool installs during the simulation stays."""
    listed = crew.crew_words.listed
    code = listed.__code__
    with guarded():
        named(crew.Calls)
        assert listed.__code__ is not code
        assert listed({"a", "b"}) in (["a", "b"], ["b", "a"]), "nobody looks while no simulation runs"
        named(crew.Calls)
    assert listed.__code__ is code
    with guarded():
        instrument(crew.Calls)
        listed.__code__ = other = (lambda names: []).__code__
    assert listed.__code__ is other


def test_modified_source_file_is_skipped(crew: Any) -> None:
    """Its current text is no longer the code of the machine."""
    file = Path(crew.crew_words.__file__)
    for text in ("def listed(names):\n    return sorted(names)\n", "no Python"):
        file.write_text(text)
        play(crew.Calls)
