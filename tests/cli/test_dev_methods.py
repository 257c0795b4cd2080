"""`totora run --dev` keeps the rows of a class with SQLite methods after each unmarked addition."""

from contextlib import ExitStack

import pytest

from support.waiting import HANG_S
from tests.cli.running import free_address, printed, running
from tests.sqlite.deploys.edits import CENTS, GUESTS, NAME, PAY, method, migration, release, write
from totora import Client, Settings

pytestmark = pytest.mark.slow

REFUND = "refund(self) -> int: return self.db.execute('UPDATE bookings SET two = 1 WHERE id = 1').rowcount"
EDITS = [
    ((method(PAY),), lambda store: store.pay.wait(1) == 1),
    (
        GUESTS,
        lambda store: (
            store.one.wait("SELECT guests FROM bookings WHERE id = ?", store.book.wait("", 4).id) == 4
        ),
    ),
    (NAME, lambda store: store.book.wait("Anne").name == "Anne"),
    ((migration(2, "ALTER TABLE bookings ADD two"), method(REFUND)), lambda store: store.refund.wait() == 1),
    (
        (
            migration(3, "ALTER TABLE bookings ADD three DEFAULT 3"),
            ("length: int)", "length: int, more: int = 0)"),
            (
                "nights=length",
                "nights=length + more * self.one.direct('SELECT three FROM bookings WHERE id = ?', id)",
            ),
        ),
        lambda store: store.extend.wait(1, 1, more=2) == (7,),
    ),
    (
        (
            migration(4, "ALTER TABLE bookings ADD four DEFAULT 4"),
            *CENTS,
            ("1250", "self.one.direct('SELECT four FROM bookings WHERE id = ?', id)"),
        ),
        lambda store: store.book.wait("Jane").cents == 4,
    ),
]
"""A command, an optional parameter and a field of a result, first alone and then with a migration that they need.

Each has a check that it works.
"""


@pytest.mark.parametrize("variables", [{}, {"TOTORA_HOLD": "1"}], ids=["no hold", "hold"])
@pytest.mark.parametrize("options", [(), ("--data", "data")], ids=["temporary", "with data"])
def test_rows_are_kept_after_each_addition(options, variables, tmp_path, monkeypatch):
    def client(store):
        return Client(f"1={address}", machine=store, settings=Settings(request_timeout_s=HANG_S))

    monkeypatch.chdir(tmp_path)
    address, replacements = free_address(), []
    write(tmp_path)
    with ExitStack() as stack:
        process = stack.enter_context(
            running("run", "store:service", "--dev", "--bind", address, *options, **variables)
        )
        stack.callback(process.wait, HANG_S)
        stack.callback(process.terminate)  # Unlike a kill, this removes its temporary directory.
        printed("to use this node in another terminal")
        with client(store := release().Store()):
            store.book.wait("Emma")
            rows = store.rows.wait()
        for starts, (edit, works) in enumerate(EDITS, start=2):
            replacements += edit
            write(tmp_path, *replacements)
            printed("listens", starts)
            with client(store := release(*replacements).Store()):
                assert store.rows.wait() == rows, edit
                assert works(store), edit
                rows = store.rows.wait()
