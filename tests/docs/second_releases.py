"""The edit that makes a second release of each state machine in the guide and the examples."""

import re
from typing import NamedTuple

from tests.machinery.pages import block, guide, patched


def replaced(source, pattern, new):
    source, found = re.subn(pattern, new, source)
    assert found == 1, pattern
    return source


def with_notes(command, *, create, store, mark="@evolved(since=2)"):
    """Return an edit that adds the command `Note`, and the field `note` to `command`. Both count in a new field of the state.

    create: a pattern and its replacement, which create that field. store: the lines that change it, and return it.
    """

    def edit(source):
        note = f"{mark}\nclass Note(\\2, tag=True):\n    note: int\n"
        note += "" if mark else "    since: ClassVar[int] = 2\n"
        source = replaced(
            source,
            rf"(class {command}\((.*?)(?:, tag=.*)?\):\n(?:    .*\n)+)",
            f"from typing import ClassVar\nfrom totora import evolved\n{note}"
            '@evolved(added={"note": 2})\n\\1    note: int = 0\n',
        )
        body = f"        if note := getattr(command, 'note', 0): {store}\n"
        return replaced(replaced(source, *create), r"(def apply\(self, \w+: )(.*\n)", rf"\1Note | \2{body}")

    return edit


IN_MEMORY = {
    "create": (r"def __init__.*\n", r"\g<0>        self.notes = 0\n"),
    "store": "self.notes += note; return self.notes",
}


IN_COUNTS = {
    "create": (r"def __init__", r"\g<0>"),
    "store": "self.counts['notes'] = self.query('notes') + note; return self.query('notes')",
}


IN_ACCOUNT = {
    "create": (r"CREATE TABLE", r"CREATE TABLE IF NOT EXISTS notes(note); \g<0>"),
    "store": "self.db.execute('INSERT INTO notes VALUES (?)', (note,)); "
    "self.db.execute('UPDATE account SET applied = ?', (index,)); self.db.commit(); "
    "return self.db.execute('SELECT sum(note) FROM notes').fetchone()[0]",
}


IN_STOCK = {
    "create": (r"INSERT OR IGNORE INTO position", r"CREATE TABLE IF NOT EXISTS notes(note); \g<0>"),
    "store": "self.db.execute('INSERT INTO notes VALUES (?)', (note,)); "
    "self.db.execute('UPDATE position SET applied = ?', (index,)); "
    "return self.db.execute('SELECT sum(note) FROM notes').fetchone()[0]",
}


IN_PAIRS = {
    "create": (r"    tables =", r"    migrations = {2: 'ALTER TABLE pairs ADD notes DEFAULT 0'}\n\g<0>"),
    "store": "self.db.execute('UPDATE pairs SET notes = notes + ?', (note,)); "
    "return self.db.execute('SELECT max(notes) FROM pairs').fetchone()[0]",
}


def as_on_page(page):
    return lambda source: patched(source, block(guide(page), "diff", "class"))


def with_methods(page, table, column):
    """Return an edit that applies the page's migration, and adds a command and a parameter of `add`."""

    def edit(source):
        source = replaced(
            as_on_page(page)(source),
            r"@command(\n    def add\(.*?)\)",
            r'@command(added={"note": 2})\1, note: int = 0)',
        )
        return f"""{source}
    @command(since=2)
    def note(self, note: int) -> int:
        self.db.execute("UPDATE {table} SET {column} = {column} + ?", (note,))
        return self.db.execute("SELECT max({column}) FROM {table}").fetchone()[0]
"""

    return edit


def with_owners(source):
    return f"""{source}
    migrations = {{2: "ALTER TABLE holds ADD COLUMN owner TEXT"}}

    @command(since=2)
    def give(self, owner: str) -> int:
        return self.db.execute("UPDATE holds SET owner = ?", (owner,)).rowcount
"""


def with_new_prices(source):
    return f"""from totora import command
{source}
    @command(since=2)
    def set_price(self, cents: int) -> None:
        self.db.execute("UPDATE prices SET cents = ?", (cents,))
"""


def with_text_command(source):
    """Let a command that is a text count notes if it begins with a slash."""
    return replaced(
        replaced(source, *IN_MEMORY["create"]),
        r"def apply\(self, (\w+).*\n",
        r"\g<0>        if \1[0] == '/': self.notes += int(\1[1:]); return self.notes\n",
    )


def with_prefix(source):
    source = with_text_command(source)
    source = replaced(source, r"\.encode\(\)\]", ".encode()] + ([b'%d' % self.notes] if self.notes else [])")
    return replaced(source, r"counts, \*_ = parts", "counts, notes, *_ = *parts, 0; self.notes = int(notes)")


class Case(NamedTuple):
    """The edit that makes the second release, and expressions that call the machine.

    write: write number `n`, which both releases have.
    has_writes: whether the state has `n` such writes.
    new: the calls that only the second release has.
    has_new: whether the state has their effects.
    """

    edit: object
    write: str
    has_writes: str
    new: tuple[str, ...]
    has_new: str
    has_version: bool = True


def noted(command, arguments, has_writes, **options):
    new = "apply(Note(2))", f"apply({command}({arguments}, note=3))"
    edit = with_notes(command, **IN_MEMORY | options)
    return Case(edit, f"apply({command}({arguments}))", has_writes, new, "apply(Note(1)) == 6")


def called(edit, has_writes, default):
    new = "own.note.wait(2)", "own.add.wait('a', note=3)"
    return Case(edit, "own.add.wait('a')", has_writes, new, f"own.note.wait(1) == {default} + 3")


CASES = {
    "state-machines:Inventory": noted("Add", "'pear', 1", "query(Count('pear')) == n", mark=""),
    "state-machines:Stock": Case(
        as_on_page("state-machines"),
        "apply(Add('pear'))",
        "query(Count('pear')) == n",
        ("apply(SetPrice('pear', 2))", "apply(Add('plum', 3))"),
        "query(Count('plum')) == 3 and query(Price('pear')) == 2",
    ),
    "stored-machines:Account": noted("Add", "1", "query(None) == n", **IN_ACCOUNT),
    "stored-machines:Stock": noted("Change", "'pear', 1", "query(None) == {'pear': n}", **IN_STOCK),
    "testing-your-machine:Tickets": noted("Sell", "1", "query(None) == n"),
    "testing-your-machine:Lock": noted("Take", "str(n)", "len(cluster.machine(1).waiting) == n - 1"),
    "sqlite:Library": called(with_methods("sqlite", "books", "price"), "len(own.titles.wait()) == n", 100),
    "sqlite:Shop": Case(
        with_new_prices,
        "own.price.wait('food')",
        "own.price.wait('food') == 214",
        ("own.set_price.wait(100)",),
        "own.price.wait('food') == 107",
    ),
    "idempotency:Stock": noted("Add", "'pear'", "query('pear') == n", **IN_COUNTS),
    "move-sqlite:Notes": called(
        with_methods("move-sqlite", "notes", "done"), "own.get.wait(n) and not own.get.wait(n + 1)", 0
    ),
    "bank:Bank": noted("Deposit", "'ann', 1", "query(Balance('ann')) == n"),
    "coordinator:Coordinator": Case(
        as_on_page("leases"),
        "apply(Renew('ann')), apply(Assign(0, 'ann'))",
        "query(ShardsOf('ann')) == [0]",
        ("apply(Leave('ann'))", "apply(Renew('bob', capacity=3))"),
        "query(ShardsOf('ann')) == [] and cluster.machine(1).state.capacities == {'bob': 3}",
    ),
    "key_value_server:Pairs": noted(
        "Put", "str(n), b'a'", "all(query(str(key + 1)) for key in range(n))", **IN_PAIRS
    ),
    "library_service:Library": called(
        with_methods("sqlite", "books", "price"), "len(own.search.wait('a')) == n", 100
    ),
    "outbox_service:Seats": Case(
        with_owners,
        "own.hold.wait(str(n), 60)",
        "len(own.expired_seats.wait(1e12)) == n",
        ("own.give.wait('ann')",),
        "own.give.wait('bob') == n",
    ),
    "websocket_service:Views": Case(
        with_prefix, "apply('home')", "query('home') == n", ("apply('/2')",), "apply('/1') == 3", False
    ),
}


WRITE_ONCE = """
import sys
from totora import Node, Settings
from examples.{0} import *
machine, settings = {1}(), Settings(request_timeout_s=60, segment_bytes=1 << 18)
with Node(1, {2.nodes}, machine=machine, data_dir=sys.argv[1], settings=settings) as node:
    n, apply, query = int(sys.argv[2]), lambda it: node.wait(node.apply, it), lambda it: node.wait(node.query, it)
    {3.write}
    assert {3.has_writes}
    if hasattr(machine, "snapshot"):
        node.wait(node.snapshot)
"""


STORED_EXAMPLES = "bank:Bank", "key_value_server:Pairs", "websocket_service:Views"


def writing_once(key, site):
    return WRITE_ONCE.format(*key.split(":"), site, CASES[key])
