"""The views and applications of the Django project."""

from django.core.asgi import get_asgi_application
from django.core.wsgi import get_wsgi_application
from django.http import HttpResponse
from django.urls import path

from tests.frameworks.programs.state import visit, visit_async, visits


async def async_view(request):
    return HttpResponse(await visit_async())


def connected():
    """With --preload, the workers inherit an open client."""
    visits.get.wait()
    return wsgi


urlpatterns = [path("sync", lambda request: HttpResponse(visit())), path("async", async_view)]
wsgi, asgi = get_wsgi_application(), get_asgi_application()
