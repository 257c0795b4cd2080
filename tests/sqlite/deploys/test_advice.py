"""What the guide and the refusals advise for a deploy works."""

import pytest

from tests.machinery.pages import ROOT
from tests.sqlite.deploys.edits import GUESTS, PAY, method, release
from tests.sqlite.deploys.site import run
from totora import ConfigurationError

pytestmark = pytest.mark.slow

GUESTS_OF_FIRST = "SELECT guests FROM bookings WHERE id = ?", 1
KEEPS_THE_VALUE = "coalesce(:guests, guests)"


def saving(parameters="", assignment=""):
    sql = f"UPDATE bookings SET name = :name{assignment} WHERE id = 1"
    return release(method(f"save(self, name: str{parameters}) -> None: self.db.execute({sql!r}, locals())"))


@pytest.mark.parametrize(
    ("default", "value", "stored"), [("int = 1", ":guests", 1), ("int | None = None", KEEPS_THE_VALUE, 4)]
)
def test_default_of_a_former_caller_overwrites_a_column_unless_it_is_none(default, value, stored):
    former, new = saving(), saving(f", guests: {default}", f", guests = {value}")

    async def scenario(site):
        await site.start(former)
        await site.outcome(former, lambda store: store.book("Ema"))
        await site.deploy(new)
        assert await site.outcome(new, lambda store: store.save("Ema", guests=4)) is None
        assert await site.outcome(former, lambda store: store.save("Emma")) is None
        assert await site.outcome(new, lambda store: store.rows()) == [("Emma", 1)]
        assert await site.outcome(new, lambda store: store.one(*GUESTS_OF_FIRST)) == stored

    run(scenario)
    assert KEEPS_THE_VALUE.replace("guests", "price") in (ROOT / "docs/guide/sqlite.md").read_text()


def test_deletion_and_addition_start_in_two_releases():
    with_cancel = release(method("cancel(self) -> None: pass"))

    async def scenario(site):
        await site.start(release(method(PAY)))
        with pytest.raises(ConfigurationError, match="use two releases, of which the first adds nothing"):
            await site.deploy(with_cancel)
        await site.deploy(release())
        await site.deploy(with_cancel)
        assert await site.outcome(with_cancel, lambda store: store.cancel()) is None

    run(scenario)


def test_new_parameter_after_a_marked_one_takes_the_same_mark():
    def with_marks(added, parameters=""):
        mark = "@command\n    def book", f"@command(added={added})\n    def book"
        return release(*GUESTS, ("guests: int = 1)", f"guests: int = 1{parameters})"), mark)

    async def scenario(site):
        await site.start(with_marks({"guests": 2}))
        with pytest.raises(ConfigurationError, match="if the later ones are new, give them that version"):
            await site.deploy(with_marks({"guests": 2}, ", pets: int = 0"))
        marked = with_marks({"guests": 2, "pets": 2}, ", pets: int = 0")
        await site.deploy(marked)
        assert (await site.outcome(marked, lambda store: store.book("Emma", pets=1))).id == 1

    run(scenario)
