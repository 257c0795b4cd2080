"""Runs `migrate` several times in one process, with and without an executor that holds back the migration 2."""

from functools import partial
from unittest.mock import patch

import django
from django.core.management import call_command
from django.core.management.commands import migrate as command
from django.db import connection
from django.db.migrations.executor import MigrationExecutor


def holding_back(base):
    class Executor(base):
        def migration_plan(self, targets, clean_start=False):
            plan = super().migration_plan(targets, clean_start)
            return [each for each in plan if clean_start or each[0].name != "2"]

        # These pass their arguments on by position, unlike Django.
        def migrate(self, targets, plan=None, state=None, fake=False, fake_initial=False):
            return super().migrate(targets, plan, state, fake, fake_initial)

        def apply_migration(self, state, migration, fake=False, fake_initial=False):
            return super().apply_migration(state, migration, fake, fake_initial)

    return Executor


def price_after_migrate():
    call_command("migrate")
    return connection.cursor().execute("SELECT price FROM items").fetchone()[0]


def check(executor):
    with patch.object(command, "MigrationExecutor", executor):
        assert price_after_migrate() == 5
        if isinstance(executor, type):
            assert command.MigrationExecutor(connection)._is_guarded
    assert price_after_migrate() == 50
    call_command("migrate", "shop", "zero")


if __name__ == "__main__":
    django.setup()
    check(holding_back(MigrationExecutor))
    check(holding_back(MigrationExecutor))
    check(holding_back(command.MigrationExecutor))  # By now, this base is totora's executor.
    check(partial(holding_back(MigrationExecutor)))
