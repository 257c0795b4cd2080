"""The project in `project/`, with the Django of this environment and with the newest one. CI always runs this."""

import json
import shutil
import sys
from pathlib import Path

import pytest

from support.ports import free_addresses
from tests.django.projects import LACKS, NEWEST, Project

SERVERS = {
    "book": "gunicorn --bind unix:http --no-control-socket --pythonpath . 'django.core.wsgi:get_wsgi_application()'",
    "async": "uvicorn --uds http --lifespan off --factory django.core.asgi:get_asgi_application",
}


def rows(project, sql):
    return json.loads(project.run(f"python manage.py dbshell -- --json '{sql}'"))["rows"]


@pytest.mark.ci
@pytest.mark.parametrize(
    "programs",
    [pytest.param(Path(sys.executable).parent, id="own"), pytest.param(NEWEST, id="newest", marks=LACKS)],
)
def test_project_works_and_its_tests_leave_the_cluster_alone(tmp_path, programs):
    folder = shutil.copytree(Path(__file__).parent / "project", tmp_path / "p")
    assert "no cluster is configured" in Project(folder, programs).run("python manage.py makemigrations")
    (host, port), *_ = free_addresses(1).values()
    project = Project(
        folder, programs, TOTORA_NODES=f"1={host}:{port}", DJANGO_SETTINGS_MODULE="shop.settings"
    )
    with project.running("totora run totora.django:service --id 1 --data data"):
        project.run("python use.py")
        for page, server in SERVERS.items():
            with project.running(server):
                assert project.get(f"/{page}/{page}") == f'"{page}"'
            (folder / "http").unlink()

        assert "Ran 4 tests" in project.run("python manage.py test --keepdb")
        assert "Ran 1 test" in project.run("python manage.py test shop.tests.Undeclared")
        if programs == NEWEST:  # Only it has pytest-django, which would change all tests of this environment.
            assert "4 passed" in project.run("python -m pytest -p no:totora --rootdir . shop/tests.py")

        stored = "SELECT group_concat(guest), (SELECT count(*) FROM django_session) FROM shop_booking"
        assert rows(project, stored) == [["a%,b%,book,async", 3]]
