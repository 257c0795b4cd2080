"""The admin, and a page of each kind that books a seat and writes its session."""

from django.contrib import admin
from django.db import transaction
from django.http import JsonResponse
from django.urls import path

from .models import Booking, Event

admin.site.register(Event, date_hierarchy="created", search_fields=["name"], list_display=["name"])


@transaction.atomic
def book(request, guest):
    request.session["guest"] = guest
    return JsonResponse(Booking.objects.create(event=Event.objects.first(), guest=guest).guest, safe=False)


async def book_async(request, guest):
    await request.session.aset("guest", guest)
    booking = await Booking.objects.acreate(event=await Event.objects.afirst(), guest=guest)
    return JsonResponse(booking.guest, safe=False)


urlpatterns = [path("admin/", admin.site.urls), path("book/<guest>", book), path("async/<guest>", book_async)]
