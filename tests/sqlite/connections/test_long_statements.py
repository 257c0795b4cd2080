"""A process analyzes a long statement only once, with the same result as for a short one."""

import sqlite3

import pytest

from totora.sim import Cluster
from totora.sqlite import SqlDatabase
from totora.sqlite.schema import sql_text
from totora.sqlite.schema.sql_text import names_in, select_of_columns, statement_of


def marks(count):
    return ", ".join("?" * count)


class CountingPattern:
    """Stands for a pattern of the tokenizer, and notes the texts that it has read to their end."""

    def __init__(self, pattern, texts):
        self._pattern, self._texts = pattern, texts

    def __getattr__(self, name):
        return getattr(self._pattern, name)

    def finditer(self, text, *offset):
        yield from self._pattern.finditer(text, *offset)
        self._texts.append(text)


@pytest.mark.slow
@pytest.mark.parametrize("count", [3_000, 30_000])
@pytest.mark.parametrize(
    "template",
    [
        "SELECT x FROM t WHERE x IN ({marks})",
        "SELECT x FROM t WHERE x NOT IN ({marks}) AND x NOT IN ({numbers}) AND x != '12:00'",
        "INSERT INTO t VALUES {rows} RETURNING x",
    ],
)
def test_long_statement_is_tokenized_once(template, count, monkeypatch):
    numbers, rows = ", ".join(map(str, range(count))), ", ".join(["(?)"] * count)
    sql, texts = template.format(marks=marks(count), numbers=numbers, rows=rows), []
    with Cluster(3, machine=SqlDatabase) as cluster:
        connection = cluster.start().settle().attach(SqlDatabase()).connect()
        connection.execute("CREATE TABLE t (x)")
        for name in "_TOKEN", "_TOKEN_OR_MARKS":
            monkeypatch.setattr(sql_text, name, CountingPattern(getattr(sql_text, name), texts))
        connection.execute(sql, range(count)).fetchall()
        connection.commit()
        cluster.settle()
    assert texts.count(sql) == 1, "the simulated nodes and their client share a process"


@pytest.mark.parametrize(
    "sql",
    [
        "SELECT ?, ?, ?, ?5, :name, ?,?,?",
        "SELECT '?, ?, ?', \"?, ?, ?, a\" /* ?, ?, */ FROM [?,?,?] -- ?, ?, ?",
        "INSERT INTO t VALUES (?, ?, ?, @Other)",
    ],
)
def test_series_of_question_marks_hides_no_name(sql):
    statement = statement_of(sql)
    assert statement.names == names_in(sql)
    assert statement.parameter_names == {name[1:] for name in names_in(sql) if name[0] in ":@"}


@pytest.mark.parametrize(
    ("sql", "column_count"),
    [
        (f"SELECT {marks(5)}, x FROM t", 6),
        (f"SELECT x, substr({marks(3)}) FROM t WHERE x IN ({marks(50)}) OR x in({marks(4)})", 2),
        (f"SELECT * FROM (VALUES ({marks(4)})) WHERE (1, 2, 3) IN (VALUES ({marks(3)}))", 4),
        (f"DELETE FROM t WHERE x IN ({marks(9)}) RETURNING {marks(3)}, x", 4),
    ],
)
def test_select_for_converters_keeps_the_number_of_values(sql, column_count):
    plain = sqlite3.connect(":memory:")
    try:
        plain.execute("CREATE TABLE t (x)")
        assert len(plain.execute(select_of_columns(sql)).description) == column_count
    finally:
        plain.close()
