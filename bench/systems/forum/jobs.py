"""Runs one job on the cluster in TOTORA_NODES, or else on the file, and prints its figures as a line of JSON.

Arguments: FILE JOB NUMBER...
"""

# pyright: basic

import os
import random
import select
import sys
import time
from collections.abc import Callable
from itertools import accumulate
from typing import Any, Final

import django
from django.apps import apps
from django.conf import settings
from django.core.management import call_command
from django.db import Error, connection, migrations, models
from django.db.migrations.executor import MigrationExecutor
from django.db.migrations.state import ProjectState

from bench.harness.output import emit
from bench.harness.usage import peak_mib
from totora import RaftError

type Figures = dict[str, float]

TEXTS: Final = 1_000
READ_EVERY_S: Final = 0.02
ITERATED_MAX: Final = 1_000_000
"""So many posts have about 1 GB. A read may return 2 GiB, and take 50 s."""


def fill(posts: int) -> Figures:
    """The texts have frequent and rare words, so that they compress like prose."""
    call_command("migrate", run_syncdb=True, verbosity=0)
    rng = random.Random(1)
    words = ["".join(rng.choices("eeettaaooiinnsshrdlcumwfgypb", k=3 + rank % 7)) for rank in range(5_000)]
    weights = list(accumulate(1 / (rank + 1) for rank in range(len(words))))
    texts = [(" ".join(rng.choices(words, cum_weights=weights, k=20 + i % 200)),) for i in range(TEXTS)]
    file, topics = connection.connection, posts // 10
    file.executescript(
        "PRAGMA journal_mode = OFF; PRAGMA cache_size = -200000; CREATE TEMP TABLE texts (text)"
    )
    file.executemany("INSERT INTO texts VALUES (?)", texts)
    created = "datetime(1577836800 + 60 * i, 'unixepoch')"
    body = f"(SELECT text FROM texts WHERE rowid = 1 + i % {TEXTS})"
    for table, count, values in (
        ("forum_topic (title)", topics, "hex(randomblob(20))"),
        (
            "forum_post (topic_id, created, slug, body)",
            posts,
            f"1 + i * 7919 % {topics}, {created}, '', {body}",
        ),
        ("forum_vote (post_id, voter)", 2 * posts, f"(i + 1) / 2, i * 104729 % {topics}"),
    ):
        numbers = f"WITH numbers (i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM numbers WHERE i < {count})"
        file.execute(f"{numbers} INSERT INTO {table} SELECT {values} FROM numbers")
    file.execute("PRAGMA journal_mode = WAL")
    return {}


def count_posts() -> Figures:
    return {"rows": apps.get_model("forum.Post").objects.count()}


def iterate() -> Figures:
    posts = apps.get_model("forum.Post").objects.filter(id__lte=ITERATED_MAX)
    return {"rows": sum(1 for _ in posts.iterator())}


def migrate_data(rows: int) -> Figures:
    def set_slugs(former_apps: Any, _editor: object) -> None:
        for post in former_apps.get_model("forum.Post").objects.filter(id__lte=rows).iterator():
            post.slug = post.body[:20]
            post.save()

    figures = _migrate(migrations.RunPython(set_slugs))
    return figures | {"rows": apps.get_model("forum.Post").objects.filter(id__lte=rows, slug__gt="").count()}


def rebuild() -> Figures:
    """Django copies the whole table for a column with a default."""
    score = models.IntegerField(db_default=0)  # pyright: ignore[reportArgumentType]
    return _migrate(migrations.AddField("post", "score", score))


def _migrate(operation: object) -> Figures:
    migration = migrations.Migration(type(operation).__name__, "forum")
    migration.operations = [operation]
    commit, commits_s = connection.commit, list[float]()

    def timed_commit() -> None:
        began_s = time.monotonic()
        commit()
        commits_s.append(time.monotonic() - began_s)

    connection.commit = timed_commit
    MigrationExecutor(connection).apply_migration(ProjectState.from_apps(apps), migration)
    return {"commit_s": max(commits_s)}


def read() -> Figures:
    """Read a topic again and again until the input ends. An empty line reports the first answer."""
    topics = apps.get_model("forum.Topic").objects
    topics.get(id=1)
    print(flush=True)
    longest_s, failed = 0.0, 0
    while not select.select([sys.stdin], [], [], READ_EVERY_S)[0]:
        began_s = time.monotonic()
        while not _succeeds(lambda: topics.get(id=1)):
            failed += 1
            time.sleep(READ_EVERY_S)
        longest_s = max(longest_s, time.monotonic() - began_s)
    return {"read_wait_s": longest_s, "failed_reads": failed}


def _succeeds(query: Callable[[], object]) -> bool:
    try:
        query()
    except (Error, RaftError) as error:
        print(f"a read has failed: {error}", file=sys.stderr)
        return False
    return True


def main(file: str, name: str, *numbers: str) -> None:
    engine = "totora.django" if "TOTORA_NODES" in os.environ else "django.db.backends.sqlite3"
    settings.configure(
        DATABASES={"default": {"ENGINE": engine, "NAME": file}},
        DEFAULT_AUTO_FIELD="django.db.models.BigAutoField",
        INSTALLED_APPS=["bench.systems.forum"],
    )
    django.setup()
    jobs: tuple[Callable[..., Figures], ...] = fill, count_posts, iterate, migrate_data, rebuild, read
    job = next(each for each in jobs if each.__name__ == name)
    connection.ensure_connection()
    began_s = time.monotonic()
    figures = job(*map(int, numbers))
    emit(seconds=time.monotonic() - began_s, client_mib=peak_mib([os.getpid()]), **figures)
    connection.close()


if __name__ == "__main__":
    main(*sys.argv[1:])
