"""Follows the guide that moves a Django project from its file to three hosts, and back.

The hosts are folders with loopback addresses, and their web servers listen on Unix sockets.
"""

import re
import sqlite3
from contextlib import ExitStack, closing

import pytest

from support.waiting import HANG_S, eventually_in_thread
from tests.django.projects import Project, kill
from tests.machinery.hosts import NODES, copying_to_hosts, variables_of
from tests.machinery.pages import block, guide, with_free_ports
from tests.sqlite.existing import select

pytestmark = pytest.mark.slow

SIGNING_UP = """
from django.contrib.auth.models import User
from django.http import HttpResponse
def sign_up(request, name):
    User.objects.get_or_create(username=name)
    return HttpResponse(" ".join(each.username for each in User.objects.order_by("id")))
urlpatterns.append(path("<name>", sign_up))
"""

CHECKING_OUT = """
from django.db import connection, transaction
def checkout(request):
    execute = connection.cursor().execute
    execute("CREATE TABLE IF NOT EXISTS orders (id)")
    with transaction.atomic():
        execute("INSERT INTO orders VALUES (1)")
        with transaction.atomic():
            execute("SELECT * FROM orders")
    return HttpResponse()
urlpatterns.append(path("checkout/", checkout))
"""

RESTORE = "totora restore db.sqlite3 --objects totora.django:service --data data --id $TOTORA_ID --nodes $TOTORA_NODES --write"
RUN = "totora run totora.django:service --id $TOTORA_ID --data data --join -- gunicorn shop.wsgi --workers 2"


@pytest.fixture
def page():
    return guide("django")


@pytest.fixture
def project(tmp_path):
    project = Project(tmp_path)
    project.run("django-admin startproject shop .")
    with (tmp_path / "shop/urls.py").open("a") as urls:
        urls.write(SIGNING_UP)
    return project


def change_engine(project, page, *, back=False):
    lines = block(page, "diff", "ENGINE").splitlines(keepends=True)
    old, new = ("".join(line[1:] for line in lines if line[0] == sign) for sign in ("+-" if back else "-+"))
    settings = project.folder / "shop/settings.py"
    text = settings.read_text().replace('"', "'")  # Django formats the file if it finds black.
    assert old in text
    settings.write_text(text.replace(old, new))


def test_development_node_keeps_its_rows(project, page):
    change_engine(project, page)
    migrate, serve = block(page, "sh", "--dev").splitlines()
    assert "Applying auth.0001_initial..." in project.run(migrate)  # The node may log before "OK".
    assert "0001_initial" in project.run(
        serve.replace("runserver", "dbshell 'SELECT * FROM django_migrations'")
    )


def test_only_its_variable_selects_the_plain_file(project, page):
    with (project.folder / "shop/settings.py").open("a") as settings:
        settings.write(block(page, "py", "PLAIN_SQLITE"))
    assert "no cluster is configured" in project.run("TOTORA_NODES= python manage.py migrate", code=1)
    project.run("PLAIN_SQLITE=1 python manage.py migrate contenttypes")
    assert select(project.folder / "dev.sqlite3", "SELECT * FROM django_migrations")


@pytest.mark.parametrize("has_moved", [False, True])
def test_middleware_of_the_guide_counts_the_statements_of_each_request(project, page, has_moved):
    (project.folder / "counting.py").write_text(block(guide("capacity"), "py", "count_statements"))
    with (project.folder / "shop/settings.py").open("a") as settings:
        settings.write('MIDDLEWARE.insert(0, "counting.count_statements")\n')
    with (project.folder / "shop/urls.py").open("a") as urls:
        urls.write(CHECKING_OUT)
    command = "python manage.py migrate"
    if has_moved:
        change_engine(project, page)
        command = block(page, "sh", "--dev").splitlines()[0]
    visits = "from django.test import Client" + 2 * "; Client(SERVER_NAME='localhost').get('/checkout/')"
    printed = project.run(command.replace("migrate", f'shell -c "{visits}"'))
    assert re.findall(r"/checkout/: (.*), \d+ ms", printed) == 2 * ["3 statements, 2 in transactions"]


def test_project_moves_in_survives_a_host_and_leaves(project, page):
    nodes = with_free_ports(NODES).replace("10.0.0.", "127.77.0.")

    def run_on(id, script):
        return hosts[id].run(variables_of(id, nodes) + script)

    project.run("python manage.py migrate auth")  # The other migrations are left for the cluster.
    with closing(sqlite3.connect(project.folder / "db.sqlite3")) as reader:  # The user stays in the WAL.
        reader.executescript("PRAGMA journal_mode = WAL; SELECT * FROM auth_user")
        project.run("python manage.py createsuperuser --no-input --username ann --email ann@example.com")
        change_engine(project, page)
        project.run(copying_to_hosts("db.sqlite3* manage.py shop"))
    hosts = {id: Project(project.folder / f"host-{id}") for id in (1, 2, 3)}
    assert len({run_on(id, RESTORE).splitlines()[0] for id in hosts}) == 1

    with ExitStack() as stack:
        listening = "unix:http --no-control-socket"
        running = {
            id: stack.enter_context(host.running(f"{variables_of(id, nodes)}{RUN} --bind {listening}"))
            for id, host in hosts.items()
        }
        assert hosts[1].get("/bob") == "ann bob"
        assert "Applying sessions.0001_initial... OK" in run_on(2, "python manage.py migrate")
        assert "'bob'" in run_on(2, block(page, "sh", "dbshell").removeprefix("as-service "))
        kill(running[1])
        assert eventually_in_thread("a write succeeds", lambda: hosts[3].get("/eve"), HANG_S) == "ann bob eve"
        run_on(3, block(page, "sh", "totora export"))

    change_engine(hosts[3], page, back=True)
    hosts[3].run("python manage.py migrate --check")
    users = select(hosts[3].folder / "db.sqlite3", "SELECT username FROM auth_user ORDER BY id")
    assert users == [("ann",), ("bob",), ("eve",)]
