"""A process that puts rows into the table, without replication."""

import json
import os
import random
import sys
import time
from pathlib import Path

from bench.systems.sqlite.table import BATCH_PUTS, KEYS, VALUE_BYTES, PlainTable


def main() -> None:
    setup = json.loads(sys.argv[1])
    table = PlainTable(Path(setup["folder"]), has_savepoints=setup["has_savepoints"])
    value = os.urandom(VALUE_BYTES)
    print(json.dumps({"started": os.getpid()}), flush=True)
    for line in sys.stdin:
        end_s = time.monotonic() + json.loads(line)["seconds"]
        while time.monotonic() < end_s:
            for key in random.choices(range(KEYS), k=BATCH_PUTS):
                table.put(key, value)
        print(json.dumps({"puts": table.puts}), flush=True)


if __name__ == "__main__":
    main()
