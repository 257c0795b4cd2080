"""The service of a Django project's nodes. It loads without Django's settings."""

from ..facade.service.service import Service
from ..sqlite.connections import database as plain
from .functions import DECLARATION


class SqlDatabase(plain.SqlDatabase):
    """A `SqlDatabase` with Django's SQL functions.

    It has the name of the default class, so that both services accept the same data and clients.
    """

    __totora_functions__ = DECLARATION


database = SqlDatabase()
service = Service(machine=database)
