"""The project's own tests, which delete all events wherever they can. The cluster has some."""

import atexit
import subprocess
import sys
import unittest
from contextlib import suppress

from django.db import connection
from django.test import TestCase, TransactionTestCase

from .models import Event


def delete_events():
    with suppress(Exception), connection.cursor() as cursor:
        cursor.execute("DELETE FROM shop_booking")
        cursor.execute("DELETE FROM shop_event")


delete_events()
atexit.register(delete_events)


class InTransaction(TestCase):
    def test_begins_without_rows(self):
        assert not Event.objects.exists()
        Event.objects.create(name="Tosca")

    test_begins_without_rows_again = test_begins_without_rows


class Committing(TransactionTestCase):
    def test_child_process_gets_the_rows_of_the_test(self):
        Event.objects.create(name="of the test")
        command = [sys.executable, "manage.py", "dbshell", "SELECT name FROM shop_event"]
        assert "of the test" in subprocess.run(command, capture_output=True, text=True, check=True).stdout


class Undeclared(unittest.TestCase):
    """Django creates no database for this class alone."""

    def test_deletes(self):
        delete_events()
