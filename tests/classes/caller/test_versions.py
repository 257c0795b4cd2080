"""`service.testing(version=N)` runs a program as it runs before its release is finalized."""

from dataclasses import dataclass

import pytest

from totora import (
    Baseline,
    ConfigurationError,
    InvalidRequest,
    Service,
    Since,
    Table,
    Transactional,
    VersionTooNew,
    command,
    evolved,
    migration,
    query,
)
from totora.objects import Counter

pytestmark = pytest.mark.slow


@evolved(added={"note": 3})
@dataclass
class Item:
    count: int
    note: str = ""


class Shop(Transactional):
    items: Table[str, Item]
    migrated: list[int]

    @command(added={"count": 2})
    def add(self, item: Item, count: int = 1) -> None:
        self.items["pear"] = item

    @command(since=2)
    def clear(self) -> None:
        self.items.clear()

    @command(removed=3)
    def former(self) -> None: ...

    @migration(2)
    def second(self) -> None:
        self.migrated.append(2)

    @migration(3)
    def third(self) -> None:
        self.migrated.append(3)

    @query
    def state(self) -> tuple[int, list[int]]:
        return self.program_version, self.migrated


def outcome(call, *arguments):
    try:
        call.wait(*arguments)
    except (VersionTooNew, InvalidRequest) as error:
        return type(error)
    return None


@pytest.mark.parametrize("execute_on", ["leader", "all"])
def test_each_block_has_its_version(execute_on):
    shop, visits = Shop(), Counter("visits")
    service = Service(shop, Since(2, visits), execute_on=execute_on)
    for version in None, 1, 2:
        in_force = version or 3
        with service.testing(version=version):
            assert outcome(shop.add, Item(1)) is None
            assert shop.state.wait() == (in_force, [2, 3][: in_force - 1])
            of_second = {outcome(shop.clear), outcome(shop.add, Item(1), 2), outcome(visits.add, 1)}
            assert of_second == {None if in_force >= 2 else VersionTooNew}
            assert outcome(shop.add, Item(1, "ripe")) is (None if in_force == 3 else VersionTooNew)
            assert outcome(shop.former) is (InvalidRequest if in_force == 3 else None)


class Notes(Transactional):
    items: Table[str, Item]

    @command
    def annotate(self, note: str) -> None:
        self.items["pear"] = Item(1, note)


def test_command_cannot_store_a_field_of_a_later_version():
    notes = Notes()
    with Service(notes).testing(version=2):
        assert (outcome(notes.annotate, ""), outcome(notes.annotate, "ripe")) == (None, VersionTooNew)


@pytest.mark.parametrize("version", [-1, 0, 1, 4, True, 2.0, "2"])
def test_version_that_the_program_cannot_run_is_refused(version):
    service = Service(Shop(), Baseline(2))
    with (
        pytest.raises(ConfigurationError, match="can run the versions 2 to 3"),
        service.testing(version=version),
    ):
        pass
