"""A Django site whose page says how many of its reads went to the leader. It reads at its import, before any fork."""

import re
from pathlib import Path

from django.conf import settings
from django.core.asgi import get_asgi_application
from django.core.wsgi import get_wsgi_application
from django.db import connection, models, transaction
from django.http import HttpResponse
from django.urls import path

from totora.django import database
from totora.sqlite.connections.client.router import Router

DATABASE = {"ENGINE": "totora.django", "ATOMIC_REQUESTS": True, "OPTIONS": {"read": "local", "timeout": 60}}
settings.configure(
    DEBUG_PROPAGATE_EXCEPTIONS=True,
    ALLOWED_HOSTS=["*"],
    ROOT_URLCONF=__name__,
    DATABASES={"default": DATABASE},
)
wsgi, asgi = get_wsgi_application(), get_asgi_application()
database.connect(read="local", timeout=60).executescript(
    "CREATE TABLE IF NOT EXISTS t (id INTEGER PRIMARY KEY, views); REPLACE INTO t VALUES (1, 0)"
).execute("SELECT * FROM t")


def page(request):
    router, sent = connection.connection._router, []
    router._send = lambda *arguments: sent.append(1) or Router._send(router, *arguments)
    with connection.cursor() as cursor:
        cursor.execute("SELECT count(*), md5('a') FROM t")
        cursor.execute("SELECT last_insert_rowid()" if request.GET else "SELECT rand()")
    return HttpResponse(str(len(sent)))


class Article(models.Model):
    views = models.IntegerField()

    class Meta:
        app_label, db_table = "web", "t"


def view_of_guide():
    guide = (Path(__file__).parents[4] / "docs/guide/local-reads.md").read_text()
    names = {"__name__": __name__, "Article": Article, "F": models.F, "transaction": transaction}
    names["render"] = lambda _request, _template, context: HttpResponse(str(context["article"].views))
    exec(re.search(r"@transaction[^`]+", guide)[0], names)  # noqa: S102
    return names["article"]


urlpatterns = [path("", page), path("<int:id>", view_of_guide())]
