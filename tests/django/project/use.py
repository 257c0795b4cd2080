"""Migrates and uses the project, beside a node. It leaves the event Tosca."""

import os
from datetime import UTC, date, datetime
from decimal import Decimal
from pathlib import Path

import django
import pytest

os.environ["DJANGO_SETTINGS_MODULE"] = "shop.settings"
django.setup()

from django.contrib.auth.models import User
from django.core.management import call_command
from django.db import IntegrityError, connection, models, transaction
from django.db.models.functions import TruncDate
from django.test import Client
from django.test.utils import CaptureQueriesContext
from shop.models import Booking, Event


def use_admin():
    User.objects.create_superuser("ann", "", "password")
    browser = Client()
    assert browser.post("/admin/login/", {"username": "ann", "password": "password"}).status_code == 302
    form = {"name": "Tosca", "price": "9.50", "details": '{"hall": 1}'}
    form |= {"created_0": "2030-01-02", "created_1": "03:00"}
    assert browser.post("/admin/shop/event/add/", form).status_code == 302
    assert b"Tosca" in browser.get("/admin/shop/event/?q=osc&created__year=2030").content


def use_types_and_functions():
    Event.objects.update(day=TruncDate("created"))
    with CaptureQueriesContext(connection) as queries:
        event = Event.objects.get(name__regex="^T.sca", details__hall=1, created__day=2)
    assert (event.price, event.day) == (Decimal("9.50"), date(2030, 1, 2))
    assert event.created == datetime(2030, 1, 1, 18, tzinfo=UTC)
    assert "'^T.sca'" in queries[0]["sql"]
    with connection.cursor() as cursor:
        insert = "INSERT INTO shop_booking (event_id, guest) VALUES (%(event)s, %(guest)s || '%%')"
        cursor.executemany(insert, ({"event": event.id, "guest": guest} for guest in "ab"))
        cursor.executemany(insert.replace("%(event)s", "%s").replace("%(guest)s", "%s"), [])
    assert [each.guest for each in event.booking_set.order_by("id")] == ["a%", "b%"]


def use_transactions():
    with transaction.atomic():
        Booking.objects.create(event_id=99, guest="before its event")
        with pytest.raises(IntegrityError, match="UNIQUE"), transaction.atomic():
            Event.objects.bulk_create([Event(name="undone"), Event(name="Tosca")])
        Event.objects.create(id=99, name="Carmen")
    with pytest.raises(IntegrityError, match="FOREIGN KEY"), transaction.atomic():
        Booking.objects.create(event_id=100, guest="orphan")
    assert Event.objects.filter(id=99).delete() == (2, {"shop.Booking": 1, "shop.Event": 1})
    assert [each.name for each in Event.objects.all()] == ["Tosca"]


def rebuild_table():
    longer = models.TextField(null=True)
    longer.set_attributes_from_name("name")
    with connection.schema_editor() as editor:
        editor.alter_field(Event, Event._meta.get_field("name"), longer)
    assert Booking.objects.filter(event__name="Tosca").count() == 2


call_command("migrate", verbosity=0)
use_admin()
use_types_and_functions()
use_transactions()
rebuild_table()
assert not Path("db.sqlite3").exists()
