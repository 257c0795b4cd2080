"""The client of `sales`, with Django's models and the service `totora.django:service`."""

import asyncio
import random

import django
from django.conf import settings
from django.db import IntegrityError, connection, models, transaction
from django.db.models.functions import Reverse

from support.waiting import HANG_S
from tests.released import sales
from totora.django import database

settings.configure(
    DATABASES={"default": {"ENGINE": "totora.django", "NAME": "unused", "OPTIONS": {"timeout": HANG_S}}}
)
django.setup()


class Sale(models.Model):
    id = models.BigIntegerField(primary_key=True)
    name = models.TextField()

    class Meta:
        app_label, db_table = "shop", "sales"


def create(name):
    # The ID does not depend on other rows, so no repeated transaction fails. Only Django's service has REVERSE.
    return Sale.objects.create(id=random.getrandbits(48), name=Reverse(models.Value(name[::-1]))).id


class Calls:
    machine = database

    def _insert(self, names):
        try:
            with transaction.atomic():
                return [create(name) for name in names]
        except IntegrityError as error:
            raise error.__cause__ from None
        finally:
            connection.close()

    def insert(self, _, names):
        return asyncio.to_thread(self._insert, names)


if __name__ == "__main__":
    sales.main(Calls())
