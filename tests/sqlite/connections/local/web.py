"""A Django site whose page says how many of its reads went to the leader. It reads at its import, before any fork."""

from django.conf import settings
from django.core.asgi import get_asgi_application
from django.core.wsgi import get_wsgi_application
from django.db import connection
from django.http import HttpResponse
from django.urls import path

from totora.django import database
from totora.sqlite.connections.client.router import Router

DATABASE = {"ENGINE": "totora.django", "ATOMIC_REQUESTS": True, "OPTIONS": {"read": "local", "timeout": 60}}
settings.configure(ALLOWED_HOSTS=["*"], ROOT_URLCONF=__name__, DATABASES={"default": DATABASE})
wsgi, asgi = get_wsgi_application(), get_asgi_application()
database.connect(read="local", timeout=60).executescript("CREATE TABLE IF NOT EXISTS t (n)").execute(
    "SELECT * FROM t"
)


def page(request):
    router, sent = connection.connection._router, []
    router._send = lambda *arguments: sent.append(1) or Router._send(router, *arguments)
    with connection.cursor() as cursor:
        cursor.execute("SELECT count(*), md5('a') FROM t")
        cursor.execute("SELECT rand()" if request.GET else "SELECT 1")
    return HttpResponse(str(len(sent)))


urlpatterns = [path("", page)]
