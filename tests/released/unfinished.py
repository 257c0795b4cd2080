"""A program with commands whose bodies do not run. It runs with release 0.6.0 and with the current package.

python -m tests.released.unfinished PORT DATA ACTION...     starts a node with a hold, and prints what it has seen as JSON

The actions are "finalize" and "work".
"""

import json
import logging
import sys
from functools import wraps
from pathlib import Path

from support.waiting import HANG_S
from tests.released.release import python
from totora import Node, RaftError, RemoteError, Replicated, Settings, command, query


def logged(method):
    @wraps(method)
    def call(*arguments):
        return method(*arguments)

    return call


class Tally(Replicated):
    total: int

    @command
    @logged
    def add(self) -> None:
        self.total += 1
        yield

    @query
    def get(self) -> int:
        return self.total


def outcome_of(call):
    try:
        return type(call.wait()).__name__
    except RemoteError as error:  # From 0.13.0 on, this is a subclass that is also a `ResultLost`.
        return f"RemoteError: {error}"
    except RaftError as error:
        return f"{type(error).__name__}: {error}"


def main(port, data, *actions):
    logging.disable()
    tally, seen = Tally(), {}
    settings = Settings(request_timeout_s=HANG_S, hold=True)
    with Node(1, {1: ("127.0.0.1", int(port))}, objects=[tally], data_dir=data, settings=settings) as node:
        tally.get.wait()
        for action in actions:
            if action == "work":
                seen |= {"call": outcome_of(tally.add), "with a key": outcome_of(tally.add.using(key="once"))}
            else:
                python("-m", "totora.cli", action, f"--nodes=1=127.0.0.1:{port}", "--timeout=60", cwd=Path())
        seen["diverged"] = node.status().diverged
    sys.stdout.write(json.dumps(seen))


if __name__ == "__main__":
    main(*sys.argv[1:])
