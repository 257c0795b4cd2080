"""Runs `migrate` in three processes that all make their plans before any of them begins.

Each argument is the beginning of a statement. The processes also wait for each other before they first send it.
"""

import multiprocessing
import os
import sys

import django
from django.apps import apps
from django.core.management import call_command
from django.db import connection
from django.db.models.signals import post_migrate, pre_migrate
from django.db.transaction import atomic


def report(plan, **_):
    assert connection.cursor().execute("PRAGMA busy_timeout").fetchone() == (600_000,)
    with connection.schema_editor():  # This would fail if each handler ran in a transaction.
        for migration, _ in plan:
            os.write(1, f"applied {migration}\n".encode())


@atomic
def add_missing_row(**_):
    """Follow the guide's advice for a handler whose rows have no unique key."""
    cursor = connection.cursor().execute("CREATE TABLE IF NOT EXISTS defaults (name)")
    if not cursor.execute("SELECT * FROM defaults").fetchall():
        cursor.execute("INSERT INTO defaults VALUES ('one')")


def migrate(barrier, races):
    def meet(execute, sql, *rest):
        if race := next(filter(sql.startswith, races), None):
            races.remove(race)
            barrier.wait()
        return execute(sql, *rest)

    pre_migrate.connect(lambda **_: barrier.wait(), weak=False)
    if not races:  # The protection must not depend on an open connection.
        pre_migrate.connect(lambda **_: connection.close(), weak=False)
    for handler in report, add_missing_row:
        post_migrate.connect(handler, sender=apps.get_app_config("shop"))
    try:
        with connection.execute_wrapper(meet):
            call_command("migrate", verbosity=0, skip_checks=True)
    except BaseException:
        barrier.abort()
        raise
    assert not races, races


if __name__ == "__main__":
    django.setup()
    context = multiprocessing.get_context("fork")
    arguments = context.Barrier(3, timeout=120), sys.argv[1:]
    processes = [context.Process(target=migrate, args=arguments) for _ in range(3)]
    for each in processes:
        each.start()
    for each in processes:
        each.join()
    sys.exit(any(each.exitcode for each in processes))
