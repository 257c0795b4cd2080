"""Runs a short program with Django, which needs no project."""

from tests.cli.shell import python

BEGINNING = """
import sqlite3, django, pytest
from django.conf import settings
settings.configure(DATABASES={databases}, INSTALLED_APPS=["django.contrib.auth", "django.contrib.contenttypes"])
django.setup()
from django.core.management import call_command
from django.db import connection, connections, transaction
"""
CLUSTER = """
from totora.django import SqlDatabase, database
from totora.sim import Cluster
with Cluster(3, machine=SqlDatabase) as cluster:
    cluster.start().settle().attach(database)
"""
ENGINE = {"ENGINE": "totora.django"}


def run(program, **databases):
    """A process can configure Django only once."""
    ended = python("-c", BEGINNING.format(databases=databases or {"default": ENGINE}) + program)
    assert ended.code == 0, ended.err
    return ended.err
