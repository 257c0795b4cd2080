"""The program of `edits` as a transactional class, and the edits that only such a class has."""

from tests.classes.upgrades.edits import Edit, method

MAIL = '@dataclass\nclass Mail:\n    to: str\n    places: int\n\nmails = Queue(Mail, "mails")\n\n'
TO = "    places: int\n"
CONVERTED = {"(Replicated": "(Transactional", "rows: dict[int, Row]": "rows: Table[int, Row]"}
IMPORTS = {
    "import enum\n": "import enum\nfrom totora import Table, Transactional\nfrom totora.objects import Queue\n"
}
JOBS = {
    "def price(": MAIL + "def price(",
    "        return row\n": "        mails.put.direct(Mail(guest, seats))\n        return row\n",
    '"flags")': '"flags"), Queue(Mail, "mails")',
}
FAILING = {
    "    @query\n": "    @command\n    def fail(self) -> None:\n        self.rows[1].paid += 1\n"
    "        self.moves.append('failed')\n        raise LookupError\n\n    @query\n"
}
"""A command that fails after it has changed a row and an attribute."""


def changed(source, *changes):
    for each in changes:
        for old, new in each.items():
            assert old in source, old
            source = source.replace(old, new)
    return source


def transactional(source):
    """The same release with a table for the rows, and a job for each booking."""
    return changed(source, IMPORTS, CONVERTED, JOBS)


def conversion(plain):
    """The release that converts this plain one."""
    return changed(plain, IMPORTS, CONVERTED, {"(Transactional": "(Transactional, converted=2"})


PLAIN = Edit({}).releases("dataclass")[0]
FIRST = transactional(PLAIN)
ROW_MIGRATION = method(
    '@migration(2, table="rows")', "rewrite(self, key: int, row: Row) -> None: self.calls += row.seats"
)

OWN_EDITS = {
    "convert a class with `converted=2`": (PLAIN, conversion(PLAIN)),
    "turn a `dict` into a `Table`": (changed(FIRST, {"Table[int": "dict[int"}), FIRST),
    "change the type of a table's keys": (FIRST, changed(FIRST, {"Table[int": "Table[str"})),
    "add a `@migration(2, table=...)`": (FIRST, changed(FIRST, ROW_MIGRATION)),
    "change the job that a command adds": (FIRST, changed(FIRST, {"Mail(guest, seats)": "Mail(guest, 0)"})),
    "add a field to a job": (FIRST, changed(FIRST, {TO: TO + '    note: str = ""\n'})),
    "add a field to a job with `added=`": (
        FIRST,
        changed(
            FIRST,
            {
                TO: TO + '    note: str = ""\n',
                "@dataclass\nclass Mail": '@evolved(added={"note": 2})\n@dataclass\nclass Mail',
            },
        ),
    ),
    "rename a field of a job with `renamed=`": (
        FIRST,
        changed(
            FIRST,
            {
                "places": "count",
                "@dataclass\nclass Mail": '@evolved(renamed={"count": "places"})\n@dataclass\nclass Mail',
            },
        ),
    ),
    "reorder the fields of a job": (
        FIRST,
        changed(
            FIRST, {"    to: str\n" + TO: TO + "    to: str\n", "Mail(guest, seats)": "Mail(seats, guest)"}
        ),
    ),
}
"""The releases of each edit."""
