"""The project in `project/`, with the Django of this environment and with the newest one. CI always runs this."""

import json
import shutil
from pathlib import Path

import pytest

from support.ports import free_addresses
from tests.django.projects import NEWEST, OLDEST, PROGRAMS, Project

SERVERS = {
    "book": "gunicorn --bind unix:http --no-control-socket --pythonpath . 'django.core.wsgi:get_wsgi_application()'",
    "async": "uvicorn --uds http --lifespan off --factory django.core.asgi:get_asgi_application",
}


pytestmark = pytest.mark.slow


@pytest.fixture(params=PROGRAMS)
def programs(request):
    return request.param


@pytest.fixture
def project(tmp_path, programs):
    """Its cluster has one node."""
    folder = shutil.copytree(Path(__file__).parent / "project", tmp_path / "p")
    (host, port), *_ = free_addresses(1).values()
    project = Project(
        folder, programs, TOTORA_NODES=f"1={host}:{port}", DJANGO_SETTINGS_MODULE="shop.settings"
    )
    with project.running("totora run totora.django:service --id 1 --data data"):
        yield project


def rows(project, sql):
    return json.loads(project.run(f"python manage.py dbshell -- --json '{sql}'"))["rows"]


@pytest.mark.required
def test_project_works_under_both_servers(project):
    assert "no cluster is configured" in project.run("TOTORA_NODES= python manage.py makemigrations")
    project.run("python use.py")
    for page, server in SERVERS.items():
        with project.running(server):
            assert project.get(f"/{page}/{page}") == f'"{page}"'
        (project.folder / "http").unlink()
    stored = "SELECT group_concat(guest), (SELECT count(*) FROM django_session) FROM shop_booking"
    assert rows(project, stored) == [["a%,b%,book,async", 3]]


@pytest.mark.required
def test_tests_of_the_project_leave_the_cluster_alone(project, programs):
    shutil.rmtree(project.folder / "shop/migrations")  # Django then creates the tables from the models.
    tables = "CREATE TABLE shop_event (name); CREATE TABLE shop_booking AS SELECT 7 AS guest"
    project.run(f"totora sql --timeout 60 --write '{tables}'")
    assert "Ran 1 test" in project.run("python manage.py test shop.tests.Undeclared")
    if programs in (
        OLDEST,
        NEWEST,
    ):  # The own environment lacks pytest-django, which would change all its tests.
        assert "4 passed" in project.run("python -m pytest -p no:totora --rootdir . shop/tests.py")
    else:
        assert "Ran 4 tests" in project.run("python manage.py test --keepdb")
    assert rows(project, "SELECT * FROM shop_booking") == [[7]]
