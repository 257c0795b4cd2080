"""Django as an interface of `tests.sqlite.connections.blocks`. Only a process that has configured Django can import it."""

import os
from contextlib import contextmanager
from itertools import count

from django.db import Error, connections, models, transaction
from django.db.backends.sqlite3 import base as plain

from totora.django import base
from totora.sqlite.connections.client.connection import Connection

os.environ["DJANGO_ALLOW_ASYNC_UNSAFE"] = "1"  # The clients are greenlets on the simulator's event loop.
_ALIASES = map("client{}".format, count())


class Note(models.Model):
    text = models.TextField()

    class Meta:
        app_label, db_table = "blocks", "notes"


class Django:
    errors = (Error,)
    actions = ("set_rollback",)

    def __init__(self, connection):
        class Wrapper((base if isinstance(connection, Connection) else plain).DatabaseWrapper):
            get_database_version = plain.DatabaseWrapper.get_database_version

            def get_new_connection(self, _):
                return connection

        self.alias = next(_ALIASES)
        settings = connections.settings["default"] | {"NAME": "unused"}
        self.db = connections[self.alias] = Wrapper(settings, self.alias)
        self.db.connect()

    @contextmanager
    def outer(self, is_immediate, on_commit):
        self.db.transaction_mode = "IMMEDIATE" if is_immediate else None
        with transaction.atomic(self.alias):
            transaction.on_commit(on_commit, self.alias)
            yield

    def inner(self, variant):
        return transaction.atomic(self.alias, savepoint=bool(variant))

    def insert(self, text):
        Note.objects.using(self.alias).create(text=text)

    def count(self):
        return Note.objects.using(self.alias).count()

    def set_rollback(self):
        transaction.set_rollback(True, self.alias)
