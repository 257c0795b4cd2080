"""Count the Python calls that totora makes for one SQL operation, in its caller and in all three nodes.

    python -m bench.sql_calls [--jobs booking crowd checkout command query] [--by-function]

    booking    a transaction of SQLAlchemy with a read and two writes, as in `bench.tickets`
    crowd      the same transaction from 12 callers at once, each with its own client
    checkout   a transaction of Django with 26 reads and 4 writes, as in `bench.django_pages`
    command    the statements of a booking as a SQLite method
    query      a SQLite method that reads one row

The nodes are real, with threads, sockets and files, but share this process with the callers. Their clock advances by a
fixed step for each operation, so the counts hardly depend on the machine or its load. Prints one JSON line for each job.
To count another version, put its `src` on PYTHONPATH.
"""

import json
import os
import tempfile
from collections import Counter
from collections.abc import Callable, Generator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from functools import partial
from itertools import count
from pathlib import Path
from sys import monitoring
from types import CodeType, SimpleNamespace
from typing import Any, Final, NamedTuple
from unittest.mock import patch

import totora
from bench.harness.options import argument_parser
from bench.harness.stepped_time import SteppedTime
from bench.systems.web.servers import forget_deployment
from support.ports import free_addresses
from support.waiting import HANG_S, eventually_in_thread
from totora import Node, NodeStatus, Service, SqlDatabase, SqliteMachine
from totora.state.replica.saving import checkpoints

__all__ = ["main"]

SOURCE: Final = f"{Path(totora.__file__).parent}{os.sep}"
WARM_UPS: Final = 10
"""The operations of each caller before the count, in which it connects, and statements are compiled."""


type Operation = Callable[[], object]


class Program(NamedTuple):
    """What a job runs.

    machine: the class of the nodes.
    services: those of the callers.
    prepare: fills the database, and returns a function for each caller that performs one operation.
    """

    machine: type[SqliteMachine]
    services: list[Service[Any, Any, Any, Any]]
    prepare: Callable[[], list[Operation]]


CALLERS: Final = SimpleNamespace()
"""The services of the callers that use SQLAlchemy, whose URLs must name them."""


def _booking(callers: int) -> Program:
    from bench.systems.tickets.orm import Orm

    services = {f"number_{number}": Service(machine=SqlDatabase()) for number in range(callers)}
    vars(CALLERS).update(services)

    def prepare() -> list[Operation]:
        urls = [f"sqlite+totora:///{__name__}:CALLERS.{name}?timeout={HANG_S}" for name in services]
        orms, guests = [Orm(url, begins_at_once=False) for url in urls], count()
        orms[0].load()

        def book(orm: Orm) -> int:
            return orm.book(1, str(next(guests)))

        return [partial(book, orm) for orm in orms]

    return Program(SqlDatabase, list(services.values()), prepare)


def _checkout() -> Program:
    from bench.systems.pages.settings import set_up
    from totora import django

    def prepare() -> list[Operation]:
        set_up({"ENGINE": "totora.django", "OPTIONS": {"timeout": HANG_S, "read": None}})
        from bench.systems.pages.visitor import Visitor  # Its models need the settings.

        visitor = Visitor()
        visitor.fill()
        return [lambda: visitor.request("checkout")]

    return Program(django.SqlDatabase, [django.service], prepare)


def _method(*, changes: bool) -> Program:
    from bench.systems.tickets.methods import EVENTS, Tickets, service, tickets

    def prepare() -> list[Operation]:
        numbers = count()
        tickets.load.wait()
        if changes:
            return [lambda: tickets.book.wait(1, str(next(numbers)))]
        return [lambda: tickets.read.wait(next(numbers) % EVENTS)]

    return Program(Tickets, [service], prepare)


class Job(NamedTuple):
    """An operation to count.

    step_ns: the time that passes for one operation, about as on an idle machine with two cores.
    operations: how many are counted, of all callers together.
    """

    program: Callable[[], Program]
    step_ns: int
    operations: int


JOBS: Final = {
    "booking": Job(lambda: _booking(callers=1), 5_000_000, 100),
    "crowd": Job(lambda: _booking(callers=12), 5_000_000, 240),
    "checkout": Job(_checkout, 40_000_000, 25),
    "command": Job(lambda: _method(changes=True), 2_000_000, 100),
    "query": Job(lambda: _method(changes=False), 1_000_000, 200),
}


@contextmanager
def _counting() -> Generator[Counter[str]]:
    """Count how often any thread starts or resumes each function of totora. The result is complete after the block."""
    tool, events = monitoring.PROFILER_ID, (monitoring.events.PY_START, monitoring.events.PY_RESUME)
    calls, found = list[CodeType](), Counter[str]()

    def note(code: CodeType, _: int) -> object:
        if not code.co_filename.startswith(SOURCE):
            return monitoring.DISABLE
        calls.append(code)  # Unlike an addition to a counter, this is atomic.
        return None

    monitoring.use_tool_id(tool, "totora's calls")
    for event in events:
        monitoring.register_callback(tool, event, note)
    monitoring.set_events(tool, sum(events))
    try:
        yield found
    finally:
        monitoring.set_events(tool, 0)
        monitoring.free_tool_id(tool)
    found.update(f"{code.co_filename.removeprefix(SOURCE)}:{code.co_qualname}" for code in calls)


def count_calls(job: Job) -> Counter[str]:
    """Return the calls of each function during all operations of this job."""
    time, addresses = SteppedTime(), free_addresses(3)
    with ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        stack.enter_context(time.installed())
        # On a busy machine, a periodic comparison of the nodes' states could otherwise fall into the count.
        stack.enter_context(patch.object(checkpoints, "INTERVAL_NS", 3600 * 10**9))
        program = job.program()
        nodes = [
            stack.enter_context(Node(id, addresses, machine=program.machine(), data_dir=folder / str(id)))
            for id in addresses
        ]

        def statuses() -> list[NodeStatus]:
            return [node.wait(node.status) for node in nodes]

        leader, *_ = eventually_in_thread(
            "a node leads", lambda: [each.id for each in statuses() if each.role == "leader"]
        )
        host, port = addresses[leader]
        os.environ["TOTORA_NODES"] = f"{leader}={host}:{port}"
        for service in program.services:
            stack.callback(service.close)
        callers = program.prepare()
        eventually_in_thread(
            "the followers have the data", lambda: len({each.applied_index for each in statuses()}) == 1
        )

        def run(times: int, operation: Operation) -> None:
            for _ in range(times):
                time.step(job.step_ns)
                operation()

        threads = stack.enter_context(ThreadPoolExecutor(len(callers)))
        list(threads.map(partial(run, WARM_UPS), callers))
        with _counting() as calls:
            list(threads.map(partial(run, job.operations // len(callers)), callers))
    return calls


def main(arguments: list[str] | None = None) -> None:
    parser = argument_parser(__doc__)
    parser.add_argument("--jobs", nargs="+", choices=JOBS, default=list(JOBS), help="what to count")
    parser.add_argument("--by-function", action="store_true", help="list the functions")
    options = parser.parse_args(arguments)
    forget_deployment()
    for name in options.jobs:
        job = JOBS[name]
        calls = count_calls(job)
        print(
            json.dumps({"bench": "sql_calls", "job": name, "calls": round(calls.total() / job.operations)}),
            flush=True,
        )
        if options.by_function:
            for function, times in calls.most_common():
                print(f"  {times / job.operations:8.2f}  {function}")


if __name__ == "__main__":
    main()
