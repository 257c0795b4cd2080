"""The tables of `orm`, and the user who has made a booking."""

# pyright: basic

from __future__ import annotations

from django.contrib.auth.models import User
from django.db import models


class Event(models.Model):  # type: ignore[misc]
    name = models.CharField(max_length=100)
    free = models.IntegerField()


class Booking(models.Model):  # type: ignore[misc]
    event = models.ForeignKey(Event, models.CASCADE)
    user = models.ForeignKey(User, models.CASCADE)
    guest = models.CharField(max_length=100, unique=True)
    made = models.DateTimeField(auto_now_add=True)
