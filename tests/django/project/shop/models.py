"""Events and their bookings."""

from django.db import models
from django.db.models.functions import Now


class Event(models.Model):
    name = models.CharField(max_length=50, unique=True)
    price = models.DecimalField(max_digits=6, decimal_places=2, default=0)
    details = models.JSONField(default=dict, blank=True)
    created = models.DateTimeField(db_default=Now())
    day = models.DateField(null=True, blank=True)


class Booking(models.Model):
    event = models.ForeignKey(Event, models.CASCADE)
    guest = models.CharField(max_length=50)
