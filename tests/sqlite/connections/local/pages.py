"""The programs of `test_pages`: `NAME FOLDER [SEED]`. They need a process of their own, because they configure Django."""

import asyncio
import os
import sqlite3
import sys
import threading
import warnings
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager, suppress
from itertools import product
from pathlib import Path
from random import Random
from unittest.mock import patch

import django
import pytest
from django.conf import settings
from django.contrib.sessions.backends.db import SessionStore
from django.core.cache import cache
from django.core.management import call_command
from django.db import OperationalError, connection, connections, models
from django.db.backends.sqlite3.base import DatabaseWrapper as FileWrapper
from django.db.models.functions import Now
from django.db.transaction import atomic, non_atomic_requests
from django.http import HttpResponse
from django.test import AsyncClient, Client
from django.urls import path

from support.settling import make_leader
from support.waiting import HANG_S, eventually_in_thread
from tests.machinery import probe
from tests.sqlite.connections.local.hosts import running_host
from totora.django import SqlDatabase, base
from totora.sqlite.connections.client.transaction import Transaction
from totora.sqlite.connections.local import node_socket
from totora.sqlite.connections.local.blocks import block_at

DATABASE = {
    "ENGINE": "totora.django",
    "ATOMIC_REQUESTS": True,
    "OPTIONS": {"read": "local", "timeout": HANG_S},
}
settings.configure(
    ALLOWED_HOSTS=["*"],
    CACHES={"default": {"BACKEND": "django.core.cache.backends.db.DatabaseCache", "LOCATION": "cache"}},
    DATABASES={"default": DATABASE},
    INSTALLED_APPS=["django.contrib.sessions"],
    ROOT_URLCONF=__name__,
    SECRET_KEY="unused",
)
django.setup()


class Topic(models.Model):
    views = models.IntegerField(default=0)
    made = models.DateTimeField(auto_now_add=True)

    class Meta:
        app_label, db_table = "pages", "topics"


bodies = {}
"""The code of each page, by its path."""


def view(request, **_):
    bodies[request.path]()
    return HttpResponse()


def middleware(get_response):
    return lambda request: atomic(view)(request) if request.path == "/middleware" else get_response(request)


def around_all(get_response):
    return atomic(get_response)


urlpatterns = [
    *(path(f"{name}/<id>", view) for name in "abc"),
    path("plain", non_atomic_requests(lambda request: view(request))),  # noqa: PLW0108
]


def get(path, body, *, is_asgi=False):
    bodies[path] = body
    response = asyncio.run(AsyncClient().get(path)) if is_asgi else Client().get(path)
    assert response.status_code == 200


def rows(sql):
    with connection.cursor() as cursor:
        return cursor.execute(sql).fetchall()


def create_tables():
    call_command("migrate", verbosity=0)
    call_command("createcachetable")
    with connection.schema_editor() as editor:
        editor.create_model(Topic)
    Topic.objects.bulk_create(Topic() for _ in range(18))


@contextmanager
def site(folder, count):
    with running_host(Path(folder), count, SqlDatabase) as host:
        base.database_of_process = lambda: host.database
        create_tables()
        host.far = host.database.connect(timeout=HANG_S, isolation_level=None, check_same_thread=False)
        await_local(host)
        yield host


def await_local(host):
    host.local.clear()
    eventually_in_thread("reads are local", lambda: views() and host.local)


# -- the steps of a page


def views():
    return list(Topic.objects.order_by("id").values_list("views", flat=True))


def count_view():
    return Topic.objects.filter(id=1).update(views=views()[0] + 1)


def wrong_read():
    try:
        with atomic():
            rows("SELECT * FROM missing")
    except OperationalError as error:
        return str(error)


def new_session():
    (session := SessionStore())["user"] = 7
    session.save()
    return SessionStore(session.session_key)["user"]


def optional_write():
    with suppress(OperationalError), atomic():
        count_view()


STEPS = {
    "read": views,
    "clock": lambda: len(Topic.objects.filter(made__lte=Now()).annotate(now=Now())),
    "random": lambda: sorted(each.id for each in Topic.objects.order_by("?")),
    "large": lambda: len(rows("SELECT views, zeroblob(1000000) FROM topics")),
    "wrong": wrong_read,
    "cache": lambda: cache.get_or_set(os.urandom(8).hex(), views),
    "optional": optional_write,
    "session": new_session,
    "update_or_create": lambda: Topic.objects.update_or_create(id=2, defaults={"views": views()[0]})[1],
}


# -- what happens meanwhile

WRITE = "UPDATE topics SET views = views + 1 WHERE id = 1"


def elect(host, id):
    host.nodes[id].wait(make_leader, host.nodes[id], id)


def election(host):
    elect(host, 3 if host.nodes[2].status().role == "leader" else 2)


def slow_write(host):
    """The thread of the local node is busy, so the confirmation of another connection is late."""
    thread = probe.runtime(host.nodes[1]).state._node.ports.machine_thread
    thread.submit((may_apply := threading.Event()).wait, lambda *_: None)
    try:
        host.far.execute(WRITE)
        with patch.object(node_socket, "ANSWER_S", 0.01):
            host.database.connect(read="local", timeout=HANG_S).execute("SELECT * FROM topics")
    finally:
        may_apply.set()


def fork(_host):
    with warnings.catch_warnings(action="ignore"):  # Python warns because the process has threads.
        os.waitpid(os.fork() or os._exit(0), 0)


EVENTS = {
    "write": lambda host: host.far.execute(WRITE),
    "slow": slow_write,
    "election": election,
    "fork": fork,
}


def holds_lock():
    """Whether the transaction of this thread has its turn."""
    transaction = connection.connection._state.transaction
    return transaction._attempt is not None and transaction._attempt.had_turn


def lose_race(path, writer):
    """Let a run of this page fail because another writer changes its reads."""
    get(path, views)  # The block must not lock early, or the writer would wait for it.
    with pytest.raises(OperationalError, match="locked"):
        get(path, lambda: (views(), writer.execute(WRITE), count_view()))


@contextmanager
def plain_file(folder):
    """Let this thread use a new SQLite file. Yields Django's connection to it, and another one."""
    name = f"{folder}/plain"
    with closing(sqlite3.connect(name, isolation_level=None, check_same_thread=False)) as writer:
        writer.execute("PRAGMA journal_mode = WAL")
        connections["default"] = FileWrapper(connection.settings_dict | {"NAME": name, "OPTIONS": {}})
        create_tables()
        yield connections["default"], writer


def compare(folder, seed):
    """Run each step after each event, and then random steps. What succeeds with a file must have the same results."""
    random, counts, differences = Random(seed), Counter(), []
    cases = list(product(EVENTS, STEPS))
    random.shuffle(cases)

    def outcome(wrapper, other, happen, route, events, steps):
        def body():
            found.append(views())
            for each in events:
                happen(each)
            found.extend(STEPS[each]() for each in steps)

        found, connections["default"] = [], wrapper
        other.execute("UPDATE topics SET views = 0")
        try:
            get(route, body)
        except Exception as error:
            return repr(error)
        return found, views()

    def at_file(event):
        if event in ("write", "slow"):
            writer.execute(WRITE)

    def at_cluster(event):
        # A writer gets past a block that has taken the lock early only if the block loses it.
        if event in ("write", "slow") and holds_lock():
            counts["early locks"] += 1
            election(host)
        EVENTS[event](host)

    with ExitStack() as stack:
        host, ours = stack.enter_context(site(folder, 3)), connections["default"]
        elect(host, 2)
        file, writer = stack.enter_context(plain_file(folder))
        for event, step in cases:
            events = [event, *random.sample(sorted(EVENTS), random.randrange(2))]
            steps = [step, *random.sample(sorted(STEPS.keys() - {"large"}), random.randrange(3))]
            page = f"/{random.choice('abc')}/1", events, steps
            if not isinstance(expected := outcome(file, writer, at_file, *page), str):
                counts["pages"] += 1
                connections["default"] = ours
                await_local(host)
                if random.randrange(2):
                    lose_race(page[0], host.far)
                if (found := outcome(ours, host.far, at_cluster, *page)) != expected:
                    differences.append(f"{page}: {found!s:.200}")
    assert not differences, f"{len(differences)} of {counts['pages']} differ:\n" + "\n".join(differences)
    assert counts["pages"] >= len(cases) // 2, counts
    assert counts["early locks"], counts


# -- the other requests


def fail_after_write(path, _writer):
    with pytest.raises(ZeroDivisionError):
        get(path, lambda: count_view() / 0)


EARLIER_RUNS = {
    "none": lambda *_: None,
    "wrote": lambda path, _: get(path, count_view),
    "failed otherwise": fail_after_write,
    "caught a conflict": lambda path, far: get(path, lambda: (views(), far.execute(WRITE), STEPS["cache"]())),
    "lost a race, then read": lambda path, far: (lose_race(path, far), get(path, views)),
    "lost a race": lose_race,
}

OTHER_REQUESTS = {
    "order": ("POST", "/b/2", count_view),
    "login": ("POST", "/plain", new_session),
    "counter": ("GET", "/b/2", count_view),
    "other page": ("GET", "/b/2", views),
    "same page": ("GET", "/a/2", views),
}


def compare_others(folder, seed):
    """Send another request in the middle of a GET block. If it succeeds with a file, it must have the same result.

    The guide lists one exception for these steps: a block that has lost a race.
    """

    def send(wrapper, timeout_s, method, path, step):
        found, bodies[path] = [], lambda: found.append(step())
        connections["default"] = wrapper.copy()
        with (
            closing(connection),
            patch.object(Transaction, "_run", autospec=True, side_effect=Transaction._run) as at_leader,
        ):
            connection.ensure_connection()
            rows(f"PRAGMA busy_timeout = {timeout_s * 1000:.0f}")
            try:
                Client().generic(method, path)
            except OperationalError:
                return None
        return "it has waited for the write lock" if step is views and at_leader.called else found

    def outcome(wrapper, far, earlier, other, steps):
        def body():
            for each in "read", *steps:
                STEPS[each]()
            # The block does not end before the other request, so that need not wait for its lock.
            timeout_s = 0 if wrapper is file or holds_lock() else HANG_S
            found.append(thread.submit(send, wrapper, timeout_s, *OTHER_REQUESTS[other]).result())

        found, connections["default"] = [], wrapper
        if wrapper is ours:
            await_local(host)
        block_at.cache_clear()
        EARLIER_RUNS[earlier]("/a/1", far)
        far.execute("UPDATE topics SET views = 0")
        bodies["/a/1"] = body
        # A client would also raise the errors of the other thread's request.
        assert Client(raise_request_exception=False).get("/a/1").status_code == 200
        return found.pop()

    random, ours, differences = Random(seed), connections["default"], []
    with site(folder, 1) as host, plain_file(folder) as (file, writer), ThreadPoolExecutor(1) as thread:
        for earlier, other, count in product(EARLIER_RUNS, OTHER_REQUESTS, (0, 2)):
            case = earlier, other, random.sample(sorted(STEPS.keys() - {"large"}), count)
            if (expected := outcome(file, writer, *case)) and outcome(ours, host.far, *case) != expected:
                differences.append(case)
    assert {earlier for earlier, *_ in differences} == {"lost a race"}, differences
    assert all(other != "other page" for _, other, _ in differences), differences


# -- the early lock


def remember(folder):
    """A block takes the lock before its reads after a conflict has failed it, and until it runs without a write."""

    def other_writer():
        host.far.execute(WRITE)

    def conflict():
        if not holds_lock():
            other_writer()
        count_view()

    def is_early(path, *steps):
        def body():
            views()
            found.append(holds_lock())
            for step in steps:
                step()

        found = []
        with suppress(ZeroDivisionError, OperationalError):
            get(path, body, is_asgi=is_asgi)
        return found.pop()

    @atomic
    def helper(step):
        views()
        locks.append(holds_lock())
        step()

    def two_blocks():
        helper(views)
        with suppress(OperationalError):
            helper(conflict)

    with site(folder, 1) as host:
        for settings.MIDDLEWARE, is_asgi in product([[], [f"{__name__}.middleware"]], [False, True]):
            assert not is_early("/a/1", count_view)
            assert not is_early("/a/1", other_writer, optional_write), "its write has met no conflict"
            assert not is_early("/a/1", conflict), "it has committed despite its conflict"
            assert not is_early("/b/1"), "it has another route"
            assert is_early("/a/2", count_view)
            assert is_early("/a/3", lambda: 1 / 0)
            assert not is_early("/a/1", conflict)
            assert is_early("/a/1", wrong_read, lambda: rows("SELECT * FROM sqlite_master"))
            assert not is_early("/a/1", conflict), "a savepoint or a read at the leader is no write"
            get("/a/1", lambda: None, is_asgi=is_asgi)
            assert not is_early("/a/1"), "a run without a statement has no write"
            if settings.MIDDLEWARE:
                found = [is_early("/middleware", step) for step in (conflict, views, views)]
                assert found == [False, True, False]
            locks = []
            get("/plain", two_blocks, is_asgi=is_asgi)
            get("/plain", two_blocks, is_asgi=is_asgi)
            assert locks == [False, False, False, True]

        settings.MIDDLEWARE = [f"{__name__}.around_all"]
        is_asgi = True  # Django then reports the view's exception in another thread.
        assert [is_early("/c/1", step) for step in (conflict, views, views)] == [False, True, False]
        is_asgi, before = False, views()[0]
        assert not is_early("/c/1", conflict)
        assert not is_early("/b/1"), "the route is known by the first statement of the middleware's block"
        with ThreadPoolExecutor(4) as threads:
            list(threads.map(get, ["/c/1"] * 20, [count_view] * 20))
        assert views()[0] == before + 21

        host.far.executescript("PRAGMA totora_migration = ON; BEGIN IMMEDIATE")
        rows("PRAGMA busy_timeout = 0")
        assert not is_early("/c/1", optional_write, views), "it reads although it does not get the lock"
        host.far.rollback()


def lose_lock(folder):
    """A block that has lost its early lock reads on without waiting, and can write unless its reads have changed."""

    def body():
        before = views()
        assert holds_lock()
        election(host)
        host.far.execute("BEGIN IMMEDIATE")
        host.far.execute(WRITE)
        with patch.object(Transaction, "_run", side_effect=AssertionError("the read needs the leader")):
            assert views() == before
        host.far.execute(end)
        blind_write()
        assert views()[0] == before[0] + (end == "ROLLBACK")

    def late_conflict():
        count_view()
        election(host)
        host.far.execute(WRITE)

    with site(folder, 3) as host:
        elect(host, 2)
        for end in "COMMIT", "ROLLBACK":  # noqa: B007
            await_local(host)
            lose_race("/a/1", host.far)
            get("/a/1", body)
        assert views()[0] == 4

        with pytest.raises(OperationalError, match="locked"):
            get("/b/1", late_conflict)
        await_local(host)
        found = []
        get("/b/1", lambda: views() and found.append(holds_lock()))
        assert found == [False], "an early lock would not have prevented that conflict"


def blind_write():
    with suppress(OperationalError):
        rows(WRITE)


def draw(folder):
    """Django's random functions keep their names and ranges, and a write can follow them."""

    def body():
        views()
        with connection.cursor() as cursor:
            found = cursor.execute(
                "SELECT RAND(), 'rand', 0 * rand( ) /* rand() ' */ AS rand FROM topics"
            ).fetchall()
            assert [each[0] for each in cursor.description] == ["RAND()", "'rand'", "rand"]
        assert len({number for number, *rest in found if 0 <= number < 1 and rest == ["rand", 0]}) == 18
        assert not holds_lock()
        rows("SELECT * FROM dice")
        assert holds_lock(), "the leader could not repeat the function of a view"
        count_view()

    with site(folder, 1):
        rows("CREATE VIEW dice AS SELECT rand()")
        get("/a/1", body)
        get("/b/1", lambda: float(rows('SELECT "rand()" FROM (SELECT rand())')[0][0]))


if __name__ == "__main__":
    globals()[sys.argv[1]](*sys.argv[2:])
