"""The database of a program that uses only connections: `totora run totora.sqlite.default:service`."""

from ..facade.service.service import Service
from .connections.database import SqlDatabase

__all__ = ["connect", "database", "service"]

database = SqlDatabase()
service = Service(machine=database)
connect = database.connect
