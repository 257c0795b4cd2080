"""Gives each simulated host its own versions of Python and SQLite.

The SQL function `computed()` stands for `round()` and the like. It returns the second number of the version of SQLite,
so two versions that differ only in their third number compute the same values.
"""

import sqlite3
from contextvars import ContextVar
from typing import NamedTuple

from tests.machinery.sqlite_connections import replace_connect
from totora.sim.env.gate import Gate
from totora.state.fingerprint import environment


class Versions(NamedTuple):
    python_minor: int
    sqlite: str

    def __repr__(self):
        return f"3.{self.python_minor}/{self.sqlite}"


OLD = Versions(15, "3.54.1")
PATCHED_SQLITE = Versions(15, "3.54.2")
NEW_SQLITE = Versions(15, "3.56.0")
NEW_PYTHON = Versions(16, "3.54.1")
NEW = Versions(16, "3.56.0")


class Installed:
    """Lets all code see the versions of the host that it runs on.

    of_host: the versions with which each host was last started, by its ID.
    of_tools: the versions of code that runs on no simulated host, such as `totora export`.
    """

    def __init__(self, monkeypatch, world):
        self._world = world
        self._starting = ContextVar("starting")
        self.of_host, self.of_tools = {}, OLD
        connect = sqlite3.connect

        def connect_here(*arguments, **options):
            connection, versions = connect(*arguments, **options), self.here()
            minor = int(versions.sqlite.split(".")[1])
            connection.create_function("computed", 0, lambda: minor, deterministic=True)
            return connection

        def attribute_of_sqlite3(name):
            if name != "sqlite_version":
                raise AttributeError(name)
            return self.here().sqlite

        replace_connect(monkeypatch, connect_here)
        monkeypatch.delattr(sqlite3, "sqlite_version")
        monkeypatch.setattr(sqlite3, "__getattr__", attribute_of_sqlite3, raising=False)
        monkeypatch.setattr(environment, "python_minor", lambda: self.here().python_minor)

    def here(self):
        """Return the versions of the code that calls this."""
        gate = Gate.inside()
        for host in self._world.hosts.values():
            if host.gate is gate:
                return self.of_host[host.id]
        # A host constructs its machine and its node before its simulated process begins.
        return self._starting.get(self.of_tools)

    async def start(self, host, versions):
        self.of_host[host.id] = versions
        with self._starting.set(versions):
            await host.start()
