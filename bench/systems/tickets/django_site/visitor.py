"""Calls the site as a WSGI server does. Django's test client would skip the check of CSRF, and keep its connection."""

# pyright: basic, reportAttributeAccessIssue=false

from __future__ import annotations

from contextlib import closing
from datetime import UTC, datetime, timedelta
from io import BytesIO
from typing import Any, Final
from urllib.parse import urlencode
from wsgiref.util import setup_testing_defaults

from django.contrib import auth
from django.contrib.auth.models import User
from django.contrib.sessions.models import Session
from django.core.handlers.wsgi import WSGIHandler
from django.core.management import call_command
from django.db.models import Sum

from bench.systems.tickets.django_site.models import Booking, Event
from bench.systems.tickets.methods import EVENTS, SEATS

SESSION_KEY: Final = "s" * 32
CSRF_TOKEN: Final = "t" * 32


class Visitor:
    """A user who is signed in. All workers share the session."""

    def __init__(self) -> None:
        self._application: Any = WSGIHandler()

    def load(self) -> None:
        call_command("migrate", run_syncdb=True, verbosity=0)
        Event.objects.bulk_create(Event(id=id, name="concert", free=SEATS) for id in range(EVENTS))
        user = User.objects.create_user("ann")
        session = {
            auth.SESSION_KEY: str(user.pk),
            auth.BACKEND_SESSION_KEY: "django.contrib.auth.backends.ModelBackend",
            auth.HASH_SESSION_KEY: user.get_session_auth_hash(),
        }
        Session.objects.save(SESSION_KEY, session, datetime.now(UTC) + timedelta(days=1))

    def page(self, event_id: int, guest: str) -> None:
        form = urlencode({"guest": guest, "csrfmiddlewaretoken": CSRF_TOKEN}).encode()
        request: dict[str, Any] = {
            "REQUEST_METHOD": "POST",
            "PATH_INFO": f"/events/{event_id}/",
            "CONTENT_TYPE": "application/x-www-form-urlencoded",
            "CONTENT_LENGTH": str(len(form)),
            "HTTP_COOKIE": f"sessionid={SESSION_KEY}; csrftoken={CSRF_TOKEN}",
            "wsgi.input": BytesIO(form),
        }
        setup_testing_defaults(request)
        # Closing the response ends the request, and with it the connection to the database.
        with closing(self._application(request, lambda *_: None)) as response:
            if response.status_code != 200 or guest.encode() not in response.content:
                raise RuntimeError(f"the page lacks its booking: {response.status_code} {response.content}")

    def totals(self) -> tuple[int, int]:
        return Event.objects.aggregate(free=Sum("free"))["free"], Booking.objects.count()
