"""The statement that an operator sees has no literal and no comment."""

import sqlite3
from contextlib import closing
from itertools import product

import pytest

from totora.sqlite.schema.redaction import READ_CHARACTERS_MAX, SHOWN_CHARACTERS_MAX, redacted

SECRETS = (
    "'4711'",
    "'it''s -- 4711'",
    "'/* 4711'",
    "'\"\n4711'",
    '"4711"',
    '"a""4711"',
    '"a.4711"',
    "x'4711'",
    "X'ab4711'",
    "4711",
    "-4711",
    ".4711",
    "0.4711",
    "1.e4711",
    "1e+4711",
    "0x4711",
    "0 /* ' 4711 */",
    "0 -- ' 4711\n",
)
PLACES = (
    "SELECT {}",
    "SELECT{}FROM t",
    "SELECT a FROM t WHERE a = {} OR a IN (1, {})",
    "SELECT a FROM t WHERE a IS DISTINCT FROM {}",
    "SELECT a FROM t WHERE a IS NOT DISTINCT /* */ FROM {}",
    "SELECT 1. + {}",
    'UPDATE "t" SET "a" = {} WHERE "t"."a" LIKE {}',
    "INSERT INTO t (a) SELECT {} FROM t",
)


@pytest.mark.parametrize(("place", "secret"), list(product(PLACES, SECRETS)))
def test_no_value_or_comment_is_shown_wherever_the_statement_is_cut(place, secret):
    sql = place.replace("{}", f" {secret} ")
    with closing(sqlite3.connect(":memory:")) as db:
        db.execute("CREATE TABLE t (a)")
        db.execute(sql)
    for length in range(len(sql) + 1):
        assert "4" not in redacted(sql[:length])


@pytest.mark.parametrize(
    ("sql", "shown"),
    [
        ("UPDATE users\n  SET pin = 1234 -- Ann's", "UPDATE users SET pin = ?"),
        (
            'UPDATE "shop_item" SET "price" = ? WHERE "shop_item"."id" = :id',
            'UPDATE "shop_item" SET "price" = ? WHERE "shop_item"."id" = :id',
        ),
        (
            'INSERT INTO "t2" ("a", [b], `c`) VALUES (1.5,x\'00\',NULL)',
            'INSERT INTO "t2" (?, [b], `c`) VALUES (?,?,NULL)',
        ),
        ("/* job=nightly */ DELETE/**/FROM t", "DELETE FROM t"),
        ("", ""),
    ],
)
def test_rest_of_the_statement_is_shown(sql, shown):
    assert redacted(sql) == shown


def test_long_statement_is_shortened():
    assert len(redacted("SELECT " + "a, " * 100_000)) == SHOWN_CHARACTERS_MAX + len("...")
    assert redacted(f"SELECT '{'4' * READ_CHARACTERS_MAX}', a") == "SELECT ?..."
