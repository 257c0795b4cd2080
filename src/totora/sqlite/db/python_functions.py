"""The Python functions that a class of totora declares for SQL.

This is private, because a careless function can stop a majority.

SQLite is told that they are not deterministic, and no index, check or generated column may use one. So snapshots, exports and
comparisons never call them.
"""

import sqlite3
from collections.abc import Callable, Mapping
from functools import partial
from typing import Any, Final, NamedTuple, NoReturn


class Declaration(NamedTuple):
    """The Python functions that a class provides for SQL.

    functions: the functions by their names in lower case, which SQLite must lack. A class with `step` and `finalize` is
        an aggregate. Each must end quickly, or raise sqlite3.NotSupportedError with the reason.
    if_missing: the advice for the user if a node lacks one of them.
    if_stored: the advice if an index, a check or a generated column uses one.
    """

    functions: Mapping[str, Callable[..., Any]] = {}
    if_missing: str = ""
    if_stored: str = ""

    @property
    def kinds(self) -> dict[str, bool]:
        """Whether each declared SQL function is an aggregate, by its name."""
        return {name: isinstance(function, type) for name, function in self.functions.items()}

    def add_names_to(self, connection: sqlite3.Connection) -> None:
        """Register the names without their code, on a connection that compiles statements but does not run them."""
        for name, is_aggregate in self.kinds.items():
            create: Any = connection.create_aggregate if is_aggregate else connection.create_function
            create(name, -1, None)


NO_FUNCTIONS: Final = Declaration()


class PythonFunctions:
    """Registers the declared Python functions on one connection, and calls them for SQLite.

    refuse: gets the reason for a refusal, and raises an error.
    require_time: raises an error once the statement must end. SQLite notices that only between rows.
    """

    def __init__(
        self,
        connection: sqlite3.Connection,
        declaration: Declaration,
        refuse: Callable[[str], NoReturn],
        require_time: Callable[[], None],
    ) -> None:
        self._connection: Final = connection
        self.declaration: Final = declaration
        self._refuse: Final = refuse
        self._require_time: Final = require_time
        self.kinds: Final[dict[str, bool]] = {}
        """Whether each registered function is an aggregate.

        A leader's log entry may add a function that this node does not declare.
        """
        self._register(declaration.kinds)

    def _register(self, kinds: Mapping[str, bool]) -> None:
        for name, is_aggregate in kinds.items() - self.kinds.items():
            create: Any = (
                self._connection.create_aggregate if is_aggregate else self._connection.create_function
            )
            create(name, -1, partial(self._new_aggregate if is_aggregate else self._call, name))
            self.kinds[name] = is_aggregate

    def _call(self, name: str, *arguments: object) -> Any:
        if (function := self.declaration.functions.get(name)) is None:
            self._refuse(f"no such function: {name}")
        return self._run(function, *arguments)

    def _new_aggregate(self, name: str) -> Aggregate:
        made = PythonFunctions._call(self, name)
        return Aggregate(partial(self._run, made.step), partial(self._run, made.finalize))

    def _run(self, function: Callable[..., Any], *arguments: object) -> Any:
        self._require_time()
        try:
            return function(*arguments)
        except sqlite3.NotSupportedError as error:
            # Report the reason separately, because SQLite would replace the error's text with a generic one.
            self._refuse(str(error))


class Aggregate(NamedTuple):
    step: Callable[..., None]
    finalize: Callable[[], Any]
