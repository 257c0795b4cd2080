"""The service of a Django project's nodes. It loads without Django's settings."""

from ..facade.service.service import Service
from ..sqlite.connections import database as plain
from .functions import DECLARATION


class SqlDatabase(plain.SqlDatabase):
    """It has the name of the default class, so both services accept the same data and clients."""

    __totora_functions__ = DECLARATION


database = SqlDatabase()
service = Service(machine=database)
