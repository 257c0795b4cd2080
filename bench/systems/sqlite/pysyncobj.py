"""A node of PySyncObj whose replicated method puts a row into the table. The load comes from the leader's process.

It syncs no log, stores no index with the rows, and its snapshots lack them. So it would not survive a restart.
"""

import importlib
import json
import logging
import os
import random
import sys
from collections.abc import Callable
from functools import cache
from pathlib import Path
from typing import Any

from bench.systems.pysyncobj import COMMANDS, PROFILES
from bench.systems.sqlite.table import KEYS, PlainTable


def main() -> None:
    logging.disable()  # PySyncObj logs many warnings about its own log.
    setup = json.loads(sys.argv[1])
    library: Any = importlib.import_module("pysyncobj")
    applied_puts = 0

    @cache
    def table() -> PlainTable:
        """Opened by the thread that applies the puts."""
        return PlainTable(Path(setup["folder"]), has_savepoints=True)

    class Rows(library.SyncObj):  # type: ignore[misc]
        def put(self, value: str, callback: Callable[[object, object], None]) -> None:
            self.put_row(random.randrange(KEYS), value, callback=callback)

        @library.replicated  # type: ignore[untyped-decorator]
        def put_row(self, key: int, value: str) -> None:
            nonlocal applied_puts
            table().put(key, value)
            applied_puts += 1

    # A follower that received a snapshot would skip puts, so the log is never compacted.
    conf = library.SyncObjConf(**PROFILES["tuned"], logCompactionMinEntries=sys.maxsize)
    rows: Any = Rows(setup["own"], setup["others"], conf)
    print(json.dumps({"started": os.getpid()}), flush=True)
    for line in sys.stdin:
        command = json.loads(line)
        answer = COMMANDS[command["do"]](rows, library.FAIL_REASON.SUCCESS, command)
        print(json.dumps(answer | {"puts": applied_puts}), flush=True)


if __name__ == "__main__":
    main()
