"""What the backend does otherwise than Django's own for SQLite. The cluster is simulated."""

import re
import sqlite3
from pathlib import Path

import django
import pytest

from tests.django.programs import CLUSTER, ENGINE, run

pytestmark = pytest.mark.slow


def test_checks_warn_only_of_atomic_requests_with_this_engine():
    plain = {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:", "ATOMIC_REQUESTS": True}
    warned = run("call_command('check')", default=ENGINE | {"ATOMIC_REQUESTS": True}, other=plain)
    assert re.findall(r"\((totora.\w+)\).*\['(\w+)'\]", warned) == [("totora.W001", "default")]
    advised = ENGINE | {"ATOMIC_REQUESTS": True, "OPTIONS": {"read": "local"}}
    assert "'read': 'local'" in warned
    assert "W001" not in run("call_command('check')", default=advised)


def test_options_can_ask_for_lease_reads():
    program = """
    from totora import Leased
    assert connection.cursor().execute("SELECT 1").fetchall() == [(1,)]
    assert connection.connection._router._link._read == Leased()
"""
    run(CLUSTER + program, default=ENGINE | {"OPTIONS": {"read": "leased"}})


def test_second_alias_is_refused_also_without_the_checks():
    program = """
with pytest.raises(django.core.management.CommandError, match="totora.E001.*'default' and 'other'"):
    call_command("check")
with pytest.raises(django.core.exceptions.ImproperlyConfigured, match="one database"):
    connections["other"].cursor()
"""
    run(program, default=ENGINE, other=ENGINE)


@pytest.mark.parametrize(("version", "is_new"), [("3.34.1", False), (sqlite3.sqlite_version, True)])
def test_features_follow_the_oldest_sqlite_of_the_members(version, is_new):
    program = f"""
    own, sqlite3.sqlite_version = sqlite3.sqlite_version, {version!r}
    cluster.restart(3).settle()
    sqlite3.sqlite_version = own
    connection.features.minimum_database_version = None
    connection.force_debug_cursor = True
    call_command("migrate", "contenttypes")  # It removes a column.
    django.contrib.contenttypes.models.ContentType.objects.create(app_label="a", model="b")
    sent = str(connection.queries)
    # Django 6.1 requires SQLite 3.37, so it no longer asks whether a column can be dropped.
    assert ("DROP COLUMN" in sent) == ({is_new} or django.VERSION >= (6, 1))
    assert ("RETURNING" in sent) == {is_new}
    assert bool(connection.ops.force_group_by()) == (tuple(map(int, {version!r}.split("."))) < (3, 39))
"""
    run(CLUSTER + program)


def test_each_use_of_the_local_sqlite_version_by_django_is_known():
    """If this fails, let `totora.django.base` derive that fact from the version of the nodes."""
    sources = Path(django.__file__).with_name("db").rglob("*.py")
    used = {
        each
        for path in sources
        for each in re.findall(r"sqlite_version_info [<>=]+ \((.*?)\)", path.read_text())
    }
    only_for_its_tests = "3, 47"
    assert used - {"3, 35", "3, 35, 5", "3, 39", "3, 44, 0"} == {only_for_its_tests}


def test_connection_works_after_a_commit_with_an_unknown_outcome():
    program = """
    from totora import OutcomeUnknown
    connection.cursor().execute("CREATE TABLE notes (text)")
    followers, called = {1, 2, 3} - {cluster.leader()}, []
    with pytest.raises(OutcomeUnknown), transaction.atomic():
        connection.cursor().execute("INSERT INTO notes VALUES ('unknown')")
        transaction.on_commit(lambda: called.append("unknown"))
        for id in followers:
            cluster.kill(id)
    cluster.start(*followers).settle()
    with transaction.atomic():
        connection.cursor().execute("INSERT INTO notes VALUES ('next')")
        transaction.on_commit(lambda: called.append("next"))
    assert called == ["next"]
    assert ("next",) in database.connect().execute("SELECT * FROM notes")
"""
    run(CLUSTER + program)


@pytest.mark.parametrize(("used_before", "keepdb"), [(False, False), (True, True)])
def test_only_a_program_that_has_used_the_cluster_gets_it_back_after_its_tests(used_before, keepdb):
    """This process is neither `manage.py test` nor pytest, and its tests declare no database."""
    program = f"""
    from django.test.utils import setup_databases
    (connection.cursor() if {used_before} else database.connect()).execute("CREATE TABLE notes (text)")
    setup_databases(0, False, aliases=set())
    with pytest.raises(django.db.OperationalError, match="no such table"):
        connection.cursor().execute("DROP TABLE notes")
    connection.creation.destroy_test_db(verbosity=0, keepdb={keepdb})
    if {used_before}:
        connection.cursor().execute("SELECT * FROM notes")
    else:
        with pytest.raises(Exception, match="the tests have ended"):
            connection.cursor().execute("DROP TABLE notes")
    assert database.connect().execute("SELECT * FROM notes").fetchall() == []
"""
    run(CLUSTER + program)


def test_pytest_django_leads_to_the_temporary_node_only_while_pytest_runs():
    program = """
    import os, sys
    sys.modules["pytest_django"] = pytest  # A helper of the project may import it anywhere.
    version = os.environ.pop("PYTEST_VERSION", "9")
    connection.cursor().execute("CREATE TABLE notes (text)")
    assert database.connect().execute("SELECT * FROM notes").fetchall() == []
    connection.close()
    os.environ["PYTEST_VERSION"] = version
    with pytest.raises(django.db.OperationalError, match="no such table"):
        connection.cursor().execute("DROP TABLE notes")
"""
    run(CLUSTER + program)


@pytest.mark.parametrize("name", [None, "former.sqlite3", ":memory:"])
def test_backup_job_that_opens_the_name_fails(name):
    program = """
for name in settings.DATABASES["default"]["NAME"], connection.settings_dict["NAME"]:
    with pytest.raises(sqlite3.OperationalError, match="unable to open"):
        sqlite3.connect(name)
"""
    run(program, default=ENGINE if name is None else ENGINE | {"NAME": name})


def test_name_is_refused_while_the_former_file_exists(tmp_path):
    program = f"""
import pathlib
from django.db.utils import ConnectionHandler
file = pathlib.Path({str(tmp_path / "former.sqlite3")!r})
def load(name):
    ConnectionHandler(dict(default={ENGINE} | dict(NAME=name)))["default"]
job = sqlite3.connect(file)
load(file)  # The empty file that a job has created does not stop the site.
job.execute("CREATE TABLE old (a)")
for name in file, str(file), f"file:{{file}}?mode=rw":
    with pytest.raises(django.core.exceptions.ImproperlyConfigured, match="Remove NAME"):
        load(name)
file.unlink()
load(file)
"""
    run(program)


@pytest.mark.parametrize(
    ("arguments", "command", "is_test"),
    [
        (["importer.py", "test"], None, False),
        (["importer.py", "test"], "shell", False),
        (["manage.py", "shell", "test"], "shell", False),
        (["manage.py", "test"], None, True),
        (["django-admin", "test"], "test", True),
    ],
)
@pytest.mark.parametrize("in_thread", [False, True])
def test_only_the_command_test_gets_the_temporary_node(arguments, command, is_test, in_thread):
    """command: what the program lets Django execute, whose start uses the database as `AppConfig.ready` may."""
    program = f"""
    import sys
    from django.core.management import execute_from_command_line
    from concurrent.futures import ThreadPoolExecutor
    from totora.django.creation import database_of_process
    def write():
        with ThreadPoolExecutor() as pool:
            chosen = pool.submit(database_of_process).result() if {in_thread} else database_of_process()
        assert (chosen is not database) == {is_test}
        connection.cursor().execute("CREATE TABLE notes (text)")
        connection.close()
        sys.exit()
    sys.argv, django.setup = {arguments}, write
    with pytest.raises(SystemExit):
        execute_from_command_line(["django-admin", {command!r}]) if {command!r} else write()
    tables = database.connect().execute("SELECT name FROM sqlite_master").fetchall()
    assert (("notes",) not in tables) == {is_test}
"""
    run(CLUSTER + program)
