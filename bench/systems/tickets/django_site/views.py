"""The page. It reads the session, the user, an event and its latest bookings, and saves one outside of `atomic`."""

# pyright: basic, reportAttributeAccessIssue=false

from __future__ import annotations

from typing import Any

from django.contrib.auth.decorators import login_required
from django.shortcuts import get_object_or_404, render
from django.urls import path

from bench.systems.tickets.django_site.models import Booking, Event


def book(request: Any, event_id: int) -> object:
    event = get_object_or_404(Event, id=event_id)
    Booking(event=event, user=request.user, guest=request.POST["guest"]).save()
    latest = Booking.objects.filter(event=event).order_by("-id")[:20]
    return render(request, "event.html", {"event": event, "bookings": latest})


urlpatterns = [path("events/<int:event_id>/", login_required(book), name="book")]
