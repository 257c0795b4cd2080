"""The node of `totora run --dev` keeps its data after an addition, with or without a mark."""

import shutil
from contextlib import contextmanager
from string import Template

import pytest

from support.waiting import HANG_S
from tests.classes.upgrades.edits import objects_of
from totora import ConfigurationError, Node, Settings
from totora.classes.node.user_code.mistakes import checked_objects

pytestmark = pytest.mark.release

SOURCE = """
import enum
from dataclasses import dataclass
from totora import Context, Replicated, Since, Table, Transactional, command, evolved, query
from totora.objects import Counter, Dict, Locks, Queue

# above Tier
class Tier(enum.IntEnum):
    BASIC = 1
    # in Tier

# above Row
@dataclass
class Row:
    seats: int
    # in Row

# above Order
@dataclass
class Order:
    guest: str
    tier: Tier
    # in Order

# above Job
@dataclass
class Job:
    text: str
    # in Job

class Bookings(BASE):
    rows: TABLE[str, Row]
    # attributes

    def __init__(self, jobs):
        super().__init__()
        self.jobs = jobs

    @command
    def book(self, order: Order) -> None:
        self.rows[order.guest] = Row(2)
        Context(self).after(3600, self.book, order)
        JOB

    @query
    def guests(self) -> list[str]:
        return sorted(self.rows)

    # commands

    # queries

def objects():
    jobs = Queue(Job, "jobs")
    return [Bookings(jobs), jobs, Dict(Job, "drafts")]
"""

PROGRAMS = {
    "leader": ("Transactional", "Table", "self.jobs.put.direct(Job('mail'))"),
    "all": ("Transactional", "Table", "self.jobs.put.direct(Job('mail'))"),
    "plain": ("Replicated", "dict", ""),
}


def field(record, text='note: str = ""', name="note"):
    return {f"# in {record}": text}, {f"# above {record}": f"@evolved(added={{'{name}': $version}})"}


ADDITIONS = {
    "command": (
        {"# commands": "@command()\n    def clear(self) -> None: self.rows.clear()"},
        {"@command()": "@command(since=$version)"},
    ),
    "query": ({"# queries": "@query\n    def size(self) -> int: return len(self.rows)"}, {}),
    "attribute": ({"# attributes": "limit: int = 5"}, {}),
    "parameter": (
        {"order: Order)": "order: Order, seats: int = 2)"},
        {"@command\n    def book": "@command(added={'seats': $version})\n    def book"},
    ),
    "field of a row": field("Row"),
    "field of an argument": field("Order"),
    "field of a job": field("Job"),
    "enum member": field("Tier", "GOLD = 2", "GOLD"),
    "object": ({'"drafts")]': '"drafts"), Locks()]'}, {"Locks()]": "Since($version, Locks())]"}),
}
"""Each edit, and then its mark."""


def edited(source, changes, version=2):
    for old, new in changes.items():
        assert old in source, old
        source = source.replace(old, Template(new).substitute(version=version))
    return source


def program(kind):
    return edited(SOURCE, dict(zip(("BASE", "TABLE", "JOB"), PROGRAMS[kind], strict=True)))


@contextmanager
def started(source, data, kind):
    objects = objects_of(source)
    settings = Settings(request_timeout_s=HANG_S, execute_on="all" if kind == "all" else None)
    machine = checked_objects(1, objects)
    with Node(1, "1=127.0.0.1:1", bind=("127.0.0.1", 0), objects=machine, data_dir=data, settings=settings):
        yield objects


def run_each(sources, kind, folder, *, crashes=False):
    """Each program finds the data of all before it, and adds to it. crashes: it finds only the log."""
    guests = []
    for number, source in enumerate(sources):
        data, following = folder / str(number), folder / str(number + 1)
        with started(source, data, kind) as (bookings, jobs, drafts, *_):
            module = type(bookings).guests.function.__globals__
            assert bookings.guests.wait() == guests
            assert [drafts.get.wait(guest).text for guest in guests] == guests
            assert jobs.count.wait().waiting == (0 if kind == "plain" else number)
            guests.append(guest := f"guest {number:02}")
            bookings.book.wait(module["Order"](guest, module["Tier"].BASIC))
            drafts.put.wait(guest, module["Job"](guest))
            if crashes:
                shutil.copytree(data, following, ignore=shutil.ignore_patterns("*checkpoint*"))
        if not crashes:
            data.rename(following)


@pytest.mark.parametrize(
    ("kind", "marks", "crashes"),
    [
        *((kind, "later", False) for kind in PROGRAMS),
        ("leader", "later", True),
        ("leader", "none", False),
        ("leader", "next version", False),
        ("all", "version in force", False),
    ],
)
def test_additions_keep_the_data(kind, marks, crashes, tmp_path):
    """later: each addition first runs without its mark."""
    sources, version = [program(kind)], 1
    for edit, mark in ADDITIONS.values():
        version = 2 if marks == "version in force" else version + 1
        unmarked = edited(sources[-1], edit)
        sources += [unmarked] if marks in ("none", "later") else []
        sources += [edited(unmarked, mark, version)] if marks != "none" else []
    run_each(sources, kind, tmp_path, crashes=crashes)


@pytest.mark.parametrize(
    "edit",
    [
        {"order: Order)": "order: Order, seats: int)"},
        {"# in Order": "seats: int"},
        {"guest: str": "guest: int"},
        {"def book": "def reserve"},
        {"# in Job": "to: str"},
    ],
    ids=str,
)
def test_edit_that_stored_calls_do_not_fit_is_refused(edit, tmp_path):
    source = program("leader")
    with pytest.raises(ConfigurationError, match="of another type"):
        run_each([source, edited(source, edit)], "leader", tmp_path)
