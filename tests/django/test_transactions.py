"""Lost transactions and migrations. The cluster is simulated."""

import pytest

from tests.django.programs import ENGINE, run
from tests.machinery.pages import ROOT
from tests.machinery.sizes import sized

pytestmark = pytest.mark.slow

GROUPS = """
from contextlib import suppress
from django.contrib.auth.models import Group
from django.db import DatabaseError, IntegrityError, OperationalError, migrations
from django.db.migrations.executor import MigrationExecutor
from django.db.migrations.state import ProjectState
from django.db.transaction import atomic, on_commit, set_rollback
from totora.django import SqlDatabase, database
from totora.sim import Cluster

def create(name):
    Group.objects.create(name=name)

def can_pass(*_):
    '''Whether another writer with the default timeout gets past the open transaction.'''
    with suppress(sqlite3.OperationalError):
        return bool(database.connect(isolation_level=None).execute("INSERT INTO auth_group (name) VALUES (random())"))
    return False

def migrate(code, is_atomic):
    migration = migrations.Migration("data", "auth")
    migration.operations, migration.atomic = [migrations.RunPython(lambda *_: code())], is_atomic
    MigrationExecutor(connection).apply_migration(ProjectState(), migration)

with Cluster(1, machine=SqlDatabase) as cluster:
    cluster.start().settle().attach(database)
    connection.cursor().execute("CREATE TABLE auth_group (id INTEGER PRIMARY KEY, name UNIQUE)")
"""


def test_random_blocks_have_the_effect_that_they_have_on_a_file():
    run(f"""
import sys
sys.path.append({str(ROOT)!r})
from tests.django.blocks import Django
from tests.sqlite.connections.blocks import compare_all
compare_all(Django, range({sized(small=5, large=12)}))
""")


def test_select_for_update_needs_a_transaction():
    program = """
    from django.db.transaction import TransactionManagementError

    create("a")
    for options in {}, {"nowait": True}, {"skip_locked": True}, {"of": ["self"]}, {"no_key": True}:
        with atomic():
            assert Group.objects.select_for_update(**options).get().name == "a"
        with suppress(TransactionManagementError):
            Group.objects.select_for_update(**options).get()
            raise AssertionError("it has locked nothing")
    assert Group.objects.update_or_create(name="b")[1]
"""
    run(GROUPS + program)


def test_outer_block_raises_a_caught_loss_unless_it_is_to_roll_back():
    program = """
    def in_savepoint():
        with suppress(DatabaseError), atomic():
            create("inner")

    def without_savepoint():
        with suppress(DatabaseError):
            create("inner")

    def as_own_error():
        with suppress(KeyError), atomic(savepoint=False):
            try:
                create("inner")
            except DatabaseError:
                raise KeyError from None

    def with_inner_rollback():
        with atomic():
            assert can_pass()
            without_savepoint()
            set_rollback(True)

    def with_rollback():
        try:
            create("inner")
        except DatabaseError:
            set_rollback(True)
            with atomic():
                pass

    def as_later_error():
        in_savepoint()
        with suppress(KeyError), atomic(savepoint=False):
            raise KeyError("a retry loop has given up")

    def with_unrelated_error():
        with suppress(KeyError), atomic(savepoint=False):
            raise KeyError

    def with_uncaught_error():
        in_savepoint()
        raise KeyError

    expected = dict.fromkeys((in_savepoint, without_savepoint, as_own_error, with_inner_rollback), OperationalError)
    expected |= {as_later_error: OperationalError}
    expected |= {with_rollback: None, with_unrelated_error: None, with_uncaught_error: KeyError}
    for go_on, error in [*expected.items(), *reversed(expected.items())]:
        cause = "another writer" if error is OperationalError else None
        with pytest.raises(error, match=cause) if error else suppress(), atomic():
            on_commit(lambda: pytest.fail("it has not committed"))
            create("outer")
            assert go_on is with_inner_rollback or can_pass()
            go_on()
        assert not Group.objects.filter(name__in=["outer", "inner"])
"""
    run(GROUPS + program)


def test_migrations_and_loaddata_keep_their_turn_and_report_the_cause_of_a_failure(tmp_path):
    fixture = tmp_path / "groups.json"
    fixture.write_text('[{"model": "auth.group", "pk": 100, "fields": {"name": "loaded"}}]')
    program = f"""
    @atomic
    def is_marked():
        return not can_pass(Group.objects.count())

    def load():
        call_command("loaddata", {str(fixture)!r})

    def lose():
        create("lost")
        cluster.restart().settle()
        assert can_pass()
        create("later")

    marks = []
    for is_atomic in True, False:
        migrate(lambda: load() or marks.append(is_marked()), is_atomic)
        with pytest.raises(IntegrityError, match="UNIQUE"):
            migrate(lambda: create("loaded"), is_atomic)
    with pytest.raises(OperationalError, match="another writer"):
        migrate(lose, is_atomic=True)
    assert connection.cursor().execute("PRAGMA foreign_keys").fetchone() == (1,)
    marks.append(is_marked())
    django.db.models.signals.post_save.connect(lambda **_: marks.append(not can_pass()), weak=False)
    load()
    assert [*marks, is_marked()] == [True, True, False, True, False], marks
"""
    run(GROUPS + program, default=ENGINE | {"OPTIONS": {"transaction_mode": "IMMEDIATE"}})


def test_migrate_records_a_migration_although_another_transaction_keeps_its_turn():
    program = """
    from django.db.models.signals import pre_save
    from django.db.migrations.recorder import MigrationRecorder

    def hold_turn(**_):
        holders.append(other := database.connect())
        other.execute("PRAGMA totora_migration = ON")  # So it gives way only at its time limit.
        other.execute("BEGIN").execute("SELECT * FROM auth_group")

    holders = []
    pre_save.connect(hold_turn, sender=MigrationRecorder.Migration)
    # The record of a faked migration has no transaction, like that of one that is not atomic.
    call_command("migrate", "contenttypes", "0001", fake=True, verbosity=0)
    assert len(holders) == len(MigrationRecorder(connection).applied_migrations()) == 1
    assert connection.cursor().execute("PRAGMA busy_timeout").fetchone() == (5_000,)
"""
    limits = "settings=Settings(command_timeout_s=20, migration_timeout_s=20)"
    run("from totora import Settings" + GROUPS.replace("Cluster(1,", f"Cluster(1, {limits},") + program)
