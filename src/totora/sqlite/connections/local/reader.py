"""`Reader`: a worker's connection to the file. It runs the code of a node's read, so it has the same answers and limits."""

from __future__ import annotations

import sqlite3
from functools import lru_cache
from pathlib import Path
from typing import Any, Final, NoReturn

from ....raft.system.machine_directory import MACHINE_DIRECTORY
from ...db.kept_rows import TakeRows
from ...db.python_functions import Declaration
from ...disk.files import DatabaseFile
from ...guards.functions import Functions
from ...running.parallel_connection import ParallelConnection
from ...schema.sql_text import CHECKED_CHARACTERS_MAX, CHECKED_STATEMENTS_MAX
from ..statements import Sql, answer_of, definitions_for
from .node_socket import NodeSocket, Unusable
from .protocol import PROCESS

_RANDOM_IN_DJANGO: Final = frozenset(("rand", "uuidv4", "uuidv7"))


class Reader(ParallelConnection):
    """Opening it raises Unusable, OSError and sqlite3.Error. Only a later confirmation shows that it has the right files.

    is_repeatable: a statement fails if the leader could not repeat it, for example because a view in it reads the clock.
    """

    def __init__(self, node: NodeSocket, functions: Declaration, is_repeatable: bool) -> None:
        file = DatabaseFile(Path(node.directory, MACHINE_DIRECTORY))
        # The connections of a process share the WAL's index, so a node could get it without the right to write.
        if node.greeting.process == PROCESS:
            raise Unusable("its node runs in the same process")
        if node.greeting.sqlite_version != sqlite3.sqlite_version:
            raise Unusable("its node has another version of SQLite")
        if not node.greeting.functions.issuperset(functions.functions):
            raise Unusable("its node lacks some of its SQL functions")
        if file.path.stat().st_ino != node.greeting.inodes[0]:
            raise Unusable("the file of its node was replaced")
        super().__init__(file.connect_worker(), file.path, functions)
        self.node: Final = node
        self.kind: Final = functions, is_repeatable
        self._guards: Final = Functions(self._connection, self._refuse) if is_repeatable else None
        for name in _RANDOM_IN_DJANGO.intersection(functions.functions) if is_repeatable else ():
            self._connection.create_function(name, -1, self._refuse)
        self._kept_definitions: Final = lru_cache(CHECKED_STATEMENTS_MAX)(definitions_for)

    def answer(self, sql: Sql) -> bytes:
        """The encoded `Answer`, which has a failure if it exceeds a message. Raises LocalFailure and CallInterrupted."""
        self.last_rowid = sql.last_rowid
        return self.call(
            answer_of, sql, self._execute_and_read, self.functions_of, None, self._definitions_for
        )

    def _execute_and_read(self, text: str, parameters: Any, take: TakeRows) -> sqlite3.Cursor:
        self.read(cursor := self.execute(text, parameters), take)
        return cursor

    def _definitions_for(self, text: str, execute: Any) -> list[str]:
        """Searching the schema takes longer than most reads."""
        find = self._kept_definitions if len(text) <= CHECKED_CHARACTERS_MAX else definitions_for
        return find(text, execute)

    def _expire_statements(self) -> None:
        """The schema has changed."""
        self._kept_definitions.cache_clear()
        super()._expire_statements()

    def _sqlite_version(self) -> str:
        """Only a node knows the oldest SQLite of the members."""
        self._refuse()

    def _refuse(self, *_: object) -> NoReturn:
        self._refuse_in_function("this function needs the leader")

    def close(self) -> None:
        super().close()
        if self._guards is not None:
            self._guards.close()
