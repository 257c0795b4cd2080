"""The SQLAlchemy URL `sqlite+totora://`, for both kinds of engine. `sqlite+totora:///MODULE:NAME` names another `SqlDatabase`.

`?begin=immediate` begins a transaction at its first read, which protects each read-modify-write.
"""

from __future__ import annotations

import pkgutil
from typing import Any

from sqlalchemy import URL, pool
from sqlalchemy.dialects.sqlite.pysqlite import SQLiteDialect_pysqlite
from sqlalchemy.util import await_only


class Dialect(SQLiteDialect_pysqlite):
    driver = "totora"
    supports_statement_cache = True

    @classmethod
    def get_pool_class(cls, url: URL) -> Any:
        return pool.AsyncAdaptedQueuePool if cls.is_async else pool.QueuePool

    @classmethod
    def get_async_dialect_cls(cls, url: URL) -> Any:
        return AsyncDialect

    def create_connect_args(self, url: URL) -> Any:
        self._begins = url.query.get("begin") == "immediate"
        options = {"timeout": float(str(url.query.get("timeout", 5)))}
        return [url.database or "totora.sqlite.default:database"], options

    def connect(self, name: str, **options: Any) -> Any:
        options.pop("check_same_thread", None)
        return pkgutil.resolve_name(name).connect(block=await_only if self.is_async else None, **options)

    def do_begin(self, connection: Any) -> None:
        if self._begins and connection.isolation_level is not None:
            connection.execute("BEGIN")

    def get_table_names(self, *arguments: Any, **options: Any) -> list[str]:
        """Otherwise Alembic would propose to drop those of totora."""
        return [
            name
            for name in super().get_table_names(*arguments, **options)
            if not name.startswith(("totora_", "totora ("))
        ]


class AsyncDialect(Dialect):
    is_async = True
    supports_statement_cache = True
