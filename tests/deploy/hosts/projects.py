"""A project of each kind in `~/shop`, which uses a SQLite file until the reader edits it as the page says.

Both book a seat at `POST /events/1/bookings?guest=`, and list the guests at `/guests`. `/about` shows the scheme of the
request, the version of the package `edition`, and from release 2 on a value of the new column. `/static/N` exists from
edition N on, like a file with a hashed name. `/upload` returns the size of its body.
"""

from typing import Final

from tests.deploy.page import FOR_DJANGO, FOR_SQLALCHEMY, NEXT_PAGE, PAGE
from tests.machinery.pages import block, guide, patched

REQUIREMENT: Final = block(PAGE, "text", ".whl")

_EDITION: Final = """
import sys, zipfile
version = sys.argv[1]
with zipfile.ZipFile(f"edition-{version}-py3-none-any.whl", "w") as wheel:
    wheel.writestr("edition.py", f"VERSION = {version}")
    info = f"edition-{version}.dist-info"
    wheel.writestr(f"{info}/METADATA", f"Metadata-Version: 2.1\\nName: edition\\nVersion: {version}\\n")
    wheel.writestr(f"{info}/WHEEL", "Wheel-Version: 1.0\\nRoot-Is-Purelib: true\\nTag: py3-none-any\\n")
    wheel.writestr(f"{info}/RECORD", "")
"""

_WORKER: Final = """
import edition, os, pathlib, signal, subprocess
subprocess.run(["totora", "sql", "--timeout", "300", "SELECT 1"], check=True)
pathlib.Path.home().joinpath("worker").write_text(f"{edition.VERSION} {os.getcwd()}")
signal.pause()
"""

_JOB: Final = block(NEXT_PAGE, "sh", "cron_runs").replace(
    "python manage.py invoices", 'totora sql --write "INSERT INTO invoices VALUES (date())"'
)

_FASTAPI_PAGES: Final = """
import edition
from fastapi import HTTPException, Request

@app.get("/static/{number}")
def static(number: int):
    if number > edition.VERSION:
        raise HTTPException(404)
    return number

@app.post("/upload")
async def upload(request: Request):
    return len(await request.body())

@app.get("/guests")
def guests():
    with Session(engine) as session:
        return [booking.guest for booking in session.query(Booking)]

@app.get("/about")
def about(request: Request):
    with Session(engine) as session:
        return [request.url.scheme, edition.VERSION, getattr(session.get(Event, 1), "hall", None)]
"""

_DJANGO_MODELS: Final = """
from django.db import models

class Booking(models.Model):
    guest = models.TextField()

    class Meta:
        db_table = "bookings"

"""

_DJANGO_WITH_FILE: Final = """
from shop.settings import *
DATABASES = {"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": "/tmp/db.sqlite3"}}
"""

_DJANGO_PAGES: Final = """
import edition
from django.http import JsonResponse
from django.views.decorators.csrf import csrf_exempt
from shop.models import Booking

def page(route, view):
    return path(route, csrf_exempt(lambda request: JsonResponse(view(request), safe=False)))

urlpatterns += [
    *(page(f"static/{number + 1}", lambda request: 1) for number in range(edition.VERSION)),
    page("upload", lambda request: len(request.body)),
    page("events/1/bookings", lambda request: Booking.objects.create(guest=request.GET["guest"]).pk),
    page("guests", lambda request: [booking.guest for booking in Booking.objects.all()]),
    page("about", lambda request: [request.scheme, edition.VERSION, getattr(Booking.objects.first(), "hall", None)]),
]
"""


class Project:
    """with_another_database: variables with which it uses a file that the service can create and migrate."""

    def __init__(self, reader):
        self.reader = reader

    def with_extras(self, text):
        return text

    def _require(self, packages):
        self.reader.run("mkdir -p ~/shop")
        self.reader.write("~/shop/requirements.txt", "\n".join([*packages, "./edition-1-py3-none-any.whl\n"]))
        self.reader.write("~/shop/worker.py", _WORKER)
        self.reader.write("~/shop/invoices.sh", _JOB)
        self._run("python - 1", stdin=_EDITION)
        self._run("pip install -r requirements.txt")

    def raise_edition(self, number):
        self._run(f"python - {number}", stdin=_EDITION)
        self.reader.replace("~/shop/requirements.txt", f"edition-{number - 1}", f"edition-{number}")

    def _run(self, commands, **options):
        self.reader.run(f"(cd ~/shop\n{commands})", **options)


class Sqlalchemy(Project):
    """`examples/tickets`."""

    environment = FOR_SQLALCHEMY
    with_another_database = FOR_SQLALCHEMY.replace("DATABASE_URL", "MISSPELT")

    def create(self):
        self._require(["sqlalchemy", "alembic", "fastapi", "uvicorn"])
        self._run("cp -r ~/totora/examples/tickets/* .\n" + block(guide("connections"), "sh", "Tosca"))
        self._run("mv tickets.db db.sqlite3")
        self.reader.replace("~/shop/models.py", "sqlite:///tickets.db", "sqlite:////tmp/tickets.db")
        self.reader.append("~/shop/web.py", _FASTAPI_PAGES)

    def prepare(self):
        self.reader.append("~/shop/requirements.txt", REQUIREMENT)
        self.reader.append("~/shop/web.py", block(PAGE, "py", "drivername"))

    def add_column(self):
        models = self.reader.run("cat ~/shop/models.py")
        self.reader.write("~/shop/models.py", patched(models, block(guide("connections"), "diff", "Mapped")))
        self._run("DATABASE_URL=sqlite:///db.sqlite3 " + block(guide("connections"), "sh", "--autogenerate"))
        self.raise_edition(2)


class Django(Project):
    environment = FOR_DJANGO
    with_another_database = FOR_DJANGO + "DJANGO_SETTINGS_MODULE=shop.with_file\n"

    def with_extras(self, text):
        return text.replace("]", ",django]")

    def create(self):
        self._require(["django", "gunicorn"])
        self._run("django-admin startproject shop .")
        self.reader.append("~/shop/shop/settings.py", "INSTALLED_APPS += ['shop']\n")
        self.reader.write("~/shop/shop/models.py", _DJANGO_MODELS)
        self.reader.write("~/shop/shop/with_file.py", _DJANGO_WITH_FILE)
        self.reader.append("~/shop/shop/urls.py", _DJANGO_PAGES)
        self._run("python manage.py makemigrations shop; python manage.py migrate")
        self._run("sqlite3 db.sqlite3 \"INSERT INTO bookings VALUES (1, 'Ann')\"")

    def prepare(self):
        page = guide("django")
        self.reader.append("~/shop/requirements.txt", self.with_extras(REQUIREMENT))
        settings = patched(self.reader.run("cat ~/shop/shop/settings.py"), block(page, "diff", "ENGINE"))
        settings += "DATABASES['default'].setdefault('OPTIONS', {})['read'] = 'local'\n"
        self.reader.write(
            "~/shop/shop/settings.py", settings + "ALLOWED_HOSTS = ['10.0.0.10', '127.0.0.1']\n"
        )
        self.reader.append("~/shop/shop/urls.py", block(PAGE, "py", "settings_dict"))

    def add_column(self):
        self.reader.append("~/shop/shop/models.py", "    hall = models.TextField(db_default='main')\n")
        self._run("totora run totora.django:service --dev -- python manage.py makemigrations")
        self.raise_edition(2)


PROJECTS: Final = {"sqlalchemy": Sqlalchemy, "django": Django}
