"""Random blocks of two or three clients, with pauses, inner blocks and caught errors, compared with a plain database.

An *interface* has the members of `Sqlite3`. Each client has one, and runs in a greenlet of the simulator.
"""

import asyncio
import random
import sqlite3
from collections import Counter
from contextlib import closing, contextmanager, nullcontext, suppress
from dataclasses import dataclass, field
from unittest.mock import patch

from sqlalchemy.util import await_only, greenlet_spawn

from tests.sqlite.connections.play import play
from totora.sqlite.connections.dialect import AsyncConnection

TABLE = "CREATE TABLE notes (id INTEGER PRIMARY KEY, text TEXT NOT NULL)"
ROWS = "SELECT * FROM notes ORDER BY id"
AFFORDABLE_S = {5: 2, 8: 4, 20: 10}
"""For how long a writer with each timeout can afford to wait."""
MARGIN_S = 0.3


class OwnError(Exception):
    pass


class Sqlite3:
    """errors: those that a program catches. actions: its further methods that a block may call."""

    errors = (sqlite3.Error,)
    actions = ()

    def __init__(self, connection):
        self.db = connection

    @contextmanager
    def outer(self, is_immediate, on_commit):
        with self.db:
            self.db.execute("BEGIN IMMEDIATE" if is_immediate else "BEGIN")
            yield
        on_commit()

    @contextmanager
    def inner(self, variant):
        self.db.execute("SAVEPOINT part")
        try:
            yield
        except Exception:
            self.db.execute("ROLLBACK TO part")
            raise
        finally:
            self.db.execute("RELEASE part")

    def insert(self, text):
        self.db.execute("INSERT INTO notes (text) VALUES (?)", [text])

    def count(self):
        return self.db.execute("SELECT count(*) FROM notes").fetchone()[0]


def random_steps(rng, actions, depth=0):
    kinds = ["insert"] * 3 + ["pause"] * 3 + ["count", *actions]
    kinds += ["inner", "caught", "caught inner", "caught inner"] if depth < 2 else []
    kinds += ["violate", "raise"] if depth else []
    for kind in rng.choices(kinds, k=rng.randint(2, 3)):
        if kind == "pause":
            yield kind, rng.choice([0.02, 3, 3, 5, 11])
        elif kind == "caught inner":
            yield "caught", [("inner", list(random_steps(rng, actions, depth + 1)))]
        else:
            yield kind, list(random_steps(rng, actions, depth + 1)) if kind in ("inner", "caught") else None


@dataclass
class Run:
    """One execution of a block. Each row has the count that the block has read, so the table shows a stale read."""

    name: str
    is_immediate: bool
    steps: list
    error: Exception | None = None
    commits: list = field(default_factory=list)
    count: int | None = None

    def execute(self, interface, sleep=lambda _: None):
        try:
            with interface.outer(self.is_immediate, lambda: self.commits.append(True)):
                self._take(self.steps, interface, sleep)
        except (OwnError, *interface.errors) as error:
            self.error = error
        return self

    def _take(self, steps, interface, sleep):
        for kind, detail in steps:
            match kind:
                case "insert" | "violate":
                    interface.insert(f"{self.name} after {self.count}" if kind == "insert" else None)
                case "count":
                    self.count = interface.count()
                case "pause":
                    sleep(detail)
                case "raise":
                    raise OwnError
                case "inner":
                    with interface.inner(len(detail) % 2):
                        self._take(detail, interface, sleep)
                case "caught":
                    with suppress(OwnError, *interface.errors):
                        self._take(detail, interface, sleep)
                case _:
                    getattr(interface, kind)()


class Timeline:
    """pauses: the runs with the beginnings and ends of their long ones. waits: those of statements, with what they can afford."""

    def __init__(self, world):
        self.world, self.runs, self.pauses, self.waits = world, [], [], []

    def now(self):
        return self.world.loop.now_ns / 1e9

    def work(self, name, interface, affordable_s, rng):
        for number in range(2):
            await_only(self.world.sleep(rng.random()))
            # Like a file, totora goes on after a first statement that was locked out, so no program catches that.
            steps = [(rng.choice(["insert", "insert", "count"]), None), *random_steps(rng, interface.actions)]
            self._execute(Run(f"{name}.{number}", rng.random() < 0.4, steps), interface, affordable_s)

    def _execute(self, run, interface, affordable_s):
        times = [self.now()]

        def sleep(duration_s):
            times.append(self.now())
            await_only(self.world.sleep(duration_s))
            times.append(self.now())

        self.runs.append(run.execute(interface, sleep))
        times.append(self.now())
        self.waits += [(*each, affordable_s) for each in zip(times[::2], times[1::2], strict=True)]
        pauses = zip(times[1::2], times[2::2], strict=False)
        self.pauses += [(run, began, ended) for began, ended in pauses if ended - began > 2]

    def check_lock(self, clients, counts):
        for began, ended, affordable_s in self.waits:
            assert ended - began < affordable_s + (2 + MARGIN_S) * (clients - 1), "a pause has not given way"
        impatient = [
            (began + affordable_s - MARGIN_S, ended)
            for began, ended, affordable_s in self.waits
            if ended - began > affordable_s - MARGIN_S
        ]
        for run in self.runs:
            pauses = [(began, ended) for each, began, ended in self.pauses if each is run]
            holds_lock = run.is_immediate or run.steps[0][0] == "insert"
            is_lost = "has had no effect" in str(run.error)
            assert not is_lost or "`timeout`" in str(run.error), f"no remedy is named: {run}"
            if holds_lock and not any(a < end and start < b for a, b in impatient for start, end in pauses):
                assert not is_lost, f"it has lost the lock although all could wait: {run}"
                counts["kept"] += bool(pauses)
            counts["lost"] += is_lost


def check_rows(kind, runs, rows):
    """The blocks that have ended normally must give a plain database the same rows."""
    with closing(sqlite3.connect(":memory:", isolation_level=None)) as db:
        db.execute(TABLE)
        interface = kind(db)
        for run in runs:
            if run.error is None:
                plain = Run(run.name, run.is_immediate, run.steps).execute(interface)
                assert plain.commits == run.commits, f"it has ended normally without a commit: {run}"
            else:
                assert not run.commits, run
        assert db.execute(ROWS).fetchall() == rows


def compare(kind, seed):
    """Returns how many blocks have "kept" their lock through a long pause, and how many were "lost"."""
    rng, counts = random.Random(seed), Counter()

    async def scenario(world, client, leader, follower):
        databases = rng.choices([await client(), await client(), follower.machine], k=rng.randint(2, 3))
        timeline = Timeline(world)

        def connect(database, timeout_s=20):
            return closing(database.connect(timeout=timeout_s, isolation_level=None, factory=AsyncConnection))

        def query(text):
            with connect(leader.machine) as db:
                return db.execute(text).fetchall()

        def work(name, database, own_rng):
            with connect(database, timeout_s := own_rng.choice(list(AFFORDABLE_S))) as db:
                timeline.work(name, kind(db), AFFORDABLE_S[timeout_s], own_rng)

        await greenlet_spawn(query, TABLE)
        await asyncio.gather(
            *(greenlet_spawn(work, *each, random.Random(rng.random())) for each in enumerate(databases))
        )
        check_rows(kind, timeline.runs, await greenlet_spawn(query, ROWS))
        timeline.check_lock(len(databases), counts)

    with patch("totora.sim.world.guarded", nullcontext):  # Django and SQLAlchemy read the real clock.
        play(heartbeat_s=0.25)(scenario)
    return counts


def compare_all(kind, seeds):
    counts = sum((compare(kind, seed) for seed in seeds), Counter())
    assert counts.keys() == {"kept", "lost"}, counts
