"""Imitates a tracing agent: `sqlite3.connect` returns a proxy, which SQLite's C code does not accept."""

import sqlite3


class Traced:
    def __init__(self, real):
        vars(self)["real"] = real

    def __getattr__(self, name):
        found = getattr(self.real, name)
        return (lambda *arguments: Traced(found(*arguments))) if name in ("cursor", "execute") else found

    def __setattr__(self, name, value):
        setattr(self.real, name, value)

    def __iter__(self):
        return iter(self.real)

    def __next__(self):
        return next(self.real)


def connect(*arguments, **options):
    return Traced(sqlite3.Connection(*arguments, **options))


sqlite3.connect = sqlite3.dbapi2.connect = connect
