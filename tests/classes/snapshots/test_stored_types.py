"""Edits of types, for each kind of record and each place that stores it (docs/appendix/guide/changing-types.md)."""

import dataclasses
import enum
import uuid
from collections import defaultdict
from typing import Annotated, Any, Literal

import msgspec
import pytest

from tests.classes.holders import only_command
from tests.classes.records import NAMED, RECORDS, holder, in_state, struct
from tests.raft.storage.directory import files_of
from tests.raft.storage.typed_logs import directory, opened
from totora import (
    Baseline,
    ConfigurationError,
    InvalidRequest,
    Removed,
    Replicated,
    Service,
    Since,
    command,
    evolved,
    migration,
    query,
)
from totora.facade.machine_api import codec_of
from totora.machines import Buckets, Objects
from totora.objects import Counter, Dict, Locks, Queue, Set

pytestmark = pytest.mark.slow


def codec(*objects):
    return codec_of(None, Objects(objects).signature)


def start(*programs, version=1):
    """Start the programs in turn on one directory. A refusal must leave it unchanged."""
    disk = directory(programs[0], machine_version=version)
    for program in programs[1:]:
        identity = files_of(disk)["IDENTITY"]
        try:
            opened(disk, program).close()
        except ConfigurationError:
            assert files_of(disk)["IDENTITY"] == identity
            raise


def in_command(former, now, value):
    old, new = holder(argument=former), holder(argument=now)
    writer, reader = codec(old), codec(new)
    start(writer, reader, writer)
    assert (
        reader.types.first_forms["Holder.put"].schema.digest
        == writer.types.first_forms["Holder.put"].schema.digest
    )
    return reader.decode(writer.encode(only_command(writer.entry_type)(value))).value


def in_object(kind):
    def carry(former, now, value):
        old, new = kind(former, "rows"), kind(now, "rows")
        start(codec(old), codec(new), codec(old))
        stored = old._values.encode(value)
        read = new._values.decode(stored, "a value")
        assert kind is not Set or new._values.encode(read) == stored
        return read

    return carry


LOCATIONS = {"state": in_state, "command": in_command, "dict": in_object(Dict), "set": in_object(Set)}
everywhere = pytest.mark.parametrize("location", LOCATIONS)

SEAT, PAID, CENTS, NOTE = ("seat", int, 0), ("paid", int, 0), ("cents", int, 0), ("note", str, "")
ALL = " ".join(LOCATIONS)
# The new fields, the declaration, the places that allow it with named and positional records, and the field in the error.
EDITS = {
    "add": ([SEAT, PAID, NOTE], {}, "state dict", "state dict", "added={'note': 2}"),
    "declared add": ([SEAT, PAID, NOTE], {"added": {"note": 2}}, ALL, ALL, ""),
    "add required": ([("row", int), SEAT, PAID], {}, "", "", "row|seat"),
    "rename": ([SEAT, CENTS], {}, "", ALL, "renamed={'cents': 'paid'}"),
    "declared rename": ([SEAT, CENTS], {"renamed": {"cents": "paid"}}, ALL, ALL, ""),
    "remove": ([SEAT], {}, "", "", "paid` was removed"),
    "declared remove": ([SEAT], {"removed": {"paid": 2}}, "state dict", "state dict", "paid` was removed"),
    "reorder": ([PAID, SEAT], {}, "state command dict", "", "order"),
    "retype": ([SEAT, ("paid", str, "")], {}, "", "", "paid` was int and is now str"),
    "widen": ([SEAT, ("paid", int | None, 0)], {}, "state dict set", "state dict set", "paid` was int"),
}


@pytest.mark.parametrize("record", RECORDS)
@pytest.mark.parametrize("edit", EDITS)
def test_edit_keeps_values_or_is_refused(edit, record):
    fields, declaration, named, positional, error = EDITS[edit]
    old, new = RECORDS[record]([SEAT, PAID]), evolved(**declaration)(RECORDS[record](fields))
    types = dict[int, list[old | None]], dict[int, list[new | None]]
    value = {1: [None, old(seat=7, paid=4900)]}
    kept = {name: 7 if name == "seat" else 4900 for name, *_ in fields if name != "note"}
    for location, carry in LOCATIONS.items():
        if location in (named if record in NAMED else positional):
            assert carry(*types, value) == {1: [None, new(**kept)]}, location
        else:
            with pytest.raises(ConfigurationError, match=error):
                carry(*types, value)


@pytest.mark.parametrize("record", RECORDS)
@pytest.mark.parametrize("edit", ["add", "declared add", "declared rename", "widen"])
def test_previous_program_reads_new_snapshots(edit, record):
    fields, declaration, *_ = EDITS[edit]
    old, new = RECORDS[record]([SEAT, PAID]), evolved(**declaration)(RECORDS[record](fields))
    assert in_state(list[new], list[old], [new(**{fields[1][0]: 4900})]) == [old(paid=4900)]


@pytest.mark.parametrize("array_like", [False, True])
def test_state_keeps_omitted_defaults(array_like):
    """A default may come from the environment, so it can change without an edit."""

    def types(currency):
        options = {"omit_defaults": True, "array_like": array_like, "frozen": True}
        price = struct([CENTS, ("currency", str, currency)], **options)
        evolved(renamed={"cents": "paid"})(price)
        return price, struct([SEAT, ("price", price, price(5))], **options)

    (old_price, old), (price, new) = types("EUR"), types("USD")
    assert in_state(old, new, old()) == new(0, price(5, "EUR"))
    rows = in_state(list[old], list[new], [old(1, old_price()), old(2, old_price(3, "CHF"))])
    assert rows == [new(1, price(0, "EUR")), new(2, price(3, "CHF"))]


@pytest.mark.parametrize("location", ["command", "dict", "set"])
def test_omitted_default_cannot_change(location):
    old, new = (struct([("currency", str, each)], omit_defaults=True) for each in ("EUR", "USD"))
    with pytest.raises(ConfigurationError, match="had the default 'EUR' and now has 'USD'"):
        LOCATIONS[location](old, new, old())
    old, new = (struct([("currency", str, each)]) for each in ("EUR", "USD"))
    assert LOCATIONS[location](old, new, old()) == new("EUR")


@everywhere
def test_new_field_needs_a_constant_default(location):
    old, new = struct([PAID]), struct([PAID, ("id", uuid.UUID, msgspec.field(default_factory=uuid.uuid4))])
    with pytest.raises(ConfigurationError, match="id` is new: give it a constant default"):
        LOCATIONS[location](old, new, old(1))
    row = new(1)
    assert LOCATIONS[location](new, new, row) == row


@everywhere
def test_enum_members_keep_their_values(location):
    old = enum.Enum("Status", "HELD PAID")
    with pytest.raises(ConfigurationError, match=r"Status\.PAID, which was 2 and is now 1"):
        LOCATIONS[location](old, enum.Enum("Status", "PAID HELD"), old.PAID)
    with pytest.raises(ConfigurationError):
        LOCATIONS[location](old, enum.Enum("Status", "HELD"), old.PAID)
    new = evolved(added={"VOID": 2})(enum.Enum("Status", "HELD PAID VOID"))
    assert LOCATIONS[location](old, new, old.PAID) is new.PAID


@everywhere
@pytest.mark.parametrize(
    ("former", "now", "value"),
    [
        (str, int, "5"),
        (str, uuid.UUID, "0" * 32),
        (list[int], set[int], [1, 1]),
        (set[int], Any, {1}),
        (dict[str, int], struct([PAID]), {"other": 1}),
        (int, Annotated[int, msgspec.Meta(le=3)], 5),
        (Literal["a", "b"], Literal["a"], "b"),
    ],
)
def test_other_type_is_refused(location, former, now, value):
    with pytest.raises(ConfigurationError):
        LOCATIONS[location](former, now, value)


def test_int_becomes_float_only_without_rounding():
    assert in_state(list[int], list[float], [5]) == [5.0]
    with pytest.raises(ConfigurationError, match="would be rounded"):
        in_state(list[int], list[float], [2**53 + 1])


def test_values_are_compared_with_all_earlier_types():
    first, second, third = (
        codec(Queue(struct([PAID, *more]))) for more in ([], [NOTE], [("note", str, "?")])
    )
    start(second, third)
    with pytest.raises(ConfigurationError, match="`note` had the default ''"):
        start(first, second, third)


def test_snapshot_of_a_member_has_value_and_command_types():
    old, new = (struct([("currency", str, each)], omit_defaults=True) for each in ("EUR", "USD"))
    for make in Dict, lambda kind: holder(argument=kind):
        with pytest.raises(ConfigurationError, match="currency` had the default"):
            Objects([make(new)]).restore(Objects([make(old)]).snapshot())


def test_snapshot_without_schemas_has_those_of_the_directory():
    row = struct([PAID])
    old, new = holder(row), Objects([holder(struct([CENTS]))])
    old.value = row(4900)
    _schemas, *parts = Objects([old]).snapshot()
    new.assume(codec(old).types.catalog)
    with pytest.raises(ConfigurationError, match="`paid` was removed"):
        new.restore(iter(parts))


def with_attributes(**attributes):
    hints = {name: hint for name, (hint, _) in attributes.items()}
    values = {name: value for name, (_, value) in attributes.items()}
    return type("Holder", (type(holder()),), {"__annotations__": hints, **values})()


def test_renamed_attribute_with_an_empty_value_is_refused():
    old = with_attributes(limit=(int, 10))
    Objects([holder()]).restore(Objects([old]).snapshot())
    old.limit = 0
    for maximum in (int, 10), (int | None, 10), (int | None, None):
        with pytest.raises(ConfigurationError, match="renamed="):
            Objects([with_attributes(maximum=maximum)]).restore(Objects([old]).snapshot())


def test_attribute_cannot_take_the_name_of_another():
    class Holder(type(holder()), renamed={"cents": "paid"}):
        cents: int

    old = with_attributes(cents=(int, 4900), paid=(int, 49))
    with pytest.raises(ConfigurationError, match="both 'cents' and 'paid'"):
        Objects([Holder()]).restore(Objects([old]).snapshot())


def test_rename_in_large_and_shared_collections():
    first = NAMED["dataclass"]([PAID, NOTE])
    second = evolved(renamed={"cents": "paid"})(NAMED["dataclass"]([CENTS, NOTE]))
    old, new = (
        with_attributes(rows=(dict[int, row], {}), index=(Buckets[row], Buckets())) for row in (first, second)
    )
    new.rows = {number: second(number, "n" * 300) for number in range(1_000)}
    new.index["five"] = new.rows[5]
    Objects([old]).restore(Objects([new]).snapshot())
    assert [row.paid for row in old.rows.values()] == list(range(1_000))
    assert old.index["five"] is old.rows[5]
    assert Objects([old]).checksums() == Objects([new]).checksums()


def bank(**methods):
    return type("Bank", (type(holder()),), methods)()


def move(self, *, source: str, target: str) -> None: ...
def swapped(self, *, target: str, source: str) -> None: ...
def noted(self, *, source: str, target: str, note: str = "") -> None: ...


@pytest.mark.parametrize(
    ("former", "now", "version", "advice"),
    [
        ([bank(move=command(move))], [bank(move=command(swapped))], 1, "`target` was at position 2"),
        (
            [bank(move=command(move))],
            [bank(move=command(changed=2)(noted))],
            1,
            "@command(added={'note': 2})",
        ),
        (
            [bank(move=command(changed=2)(move))],
            [bank(move=command(added={"note": 2})(noted))],
            2,
            "{'note': 3}",
        ),
        ([bank(move=command(move))], [bank()], 1, "@command(removed=2)"),
        ([bank(move=command(removed=2)(move))], [bank()], 2, "Baseline(2)"),
        ([bank(move=command(removed=2)(move))], [bank(), Baseline(2)], 1, "first run the release without it"),
        ([bank(move=command(changed=2)(move))], [bank(move=command(removed=2)(move))], 2, "for version 3"),
        ([bank()], [bank(), Locks("seats")], 1, "'seats' is new: write Since(2, ...)"),
        ([bank(), Queue(str, "mail")], [bank()], 1, "its data, keep it in objects= as Removed(2"),
        ([bank(), Removed(2, Counter())], [bank()], 2, "Baseline(2)"),
        ([Dict(str, "x")], [Set(str, "x")], 1, "'x' was of another class"),
        ([bank(fill=migration(2)(lambda self: None))], [bank(), Since(3, Counter())], 2, "Baseline(2)"),
        (
            [bank(), Since(2, Counter())],
            [bank(fill=migration(2)(lambda self: None)), Since(2, Counter())],
            2,
            "@migration(3)",
        ),
    ],
)
def test_refusal_names_the_declaration(former, now, version, advice):
    with pytest.raises(ConfigurationError) as raised:
        start(codec(*former), codec(*now), version=version)
    assert advice in str(raised.value)


def test_never_activated_version_leaves_no_trace():
    first, second, third = (
        codec(bank(), *more) for more in ([], [Since(2, Dict(int))], [Since(2, Dict(str))])
    )
    start(first, second, third, first)


MAPPINGS = {
    "dict": (dict[str, list[float]], dict),
    "defaultdict": (dict[str, list[float]], lambda items=(): defaultdict(list, items)),
    "buckets": (Buckets[list[float]], Buckets),
}


@pytest.mark.parametrize("former", MAPPINGS)
@pytest.mark.parametrize("now", ["dict", "buckets"])
@pytest.mark.parametrize("count", [0, 300])
def test_mapping_changes_its_class_and_initial_value(former, now, count):
    (old_hint, old_kind), (new_hint, new_kind) = MAPPINGS[former], MAPPINGS[now]
    index = list[list[float]], []
    old = with_attributes(rows=(old_hint, old_kind()), index=index)
    new = with_attributes(rows=(new_hint, new_kind([("initial", [])])), index=index)
    old.index = [[number] for number in range(count)]
    old.rows.update((f"key {row[0] ** 3}", row) for row in old.index)
    Objects([new]).restore(Objects([old]).snapshot())
    assert isinstance(new.rows, new_kind)
    assert repr(sorted(new.rows.items())) == repr(sorted(old.rows.items()))
    assert all(new.rows[f"key {row[0] ** 3}"] is row for row in new.index)


@everywhere
def test_number_of_an_enum_member_is_not_reused(location):
    old = enum.Enum("Status", "HELD PAID")
    with pytest.raises(ConfigurationError, match=r"Status\.PAID.*renamed=\{'VOID': 'PAID'\}"):
        LOCATIONS[location](old, enum.Enum("Status", "HELD VOID"), old.PAID)
    new = evolved(renamed={"SETTLED": "PAID"})(enum.Enum("Status", "HELD SETTLED"))
    assert LOCATIONS[location](old, new, old.PAID) is new.SETTLED
    old, new = (enum.Enum("Status", {name: "paid"}) for name in ("PAID", "SETTLED"))
    assert LOCATIONS[location](old, new, old.PAID) is new.SETTLED


def test_stored_enum_member_cannot_be_removed():
    class Lenient(enum.Enum):
        HELD = 1

        @classmethod
        def _missing_(cls, value):
            return cls.HELD

    old = enum.Enum("Status", "HELD PAID")
    assert in_state(list[old], list[Lenient], [old.HELD]) == [Lenient.HELD]
    with pytest.raises(ConfigurationError, match=r"Status\.PAID"):
        in_state(list[old], list[Lenient], [old.PAID])
    old = enum.Flag("Right", "READ WRITE")
    with pytest.raises(ConfigurationError, match=r"Right\.WRITE"):
        in_state(old, enum.Flag("Right", "READ ADMIN"), old.READ | old.WRITE)


@pytest.mark.parametrize("value", ["a", 1])
def test_literal_may_be_widened(value):
    narrow, wide = list[Literal[value]], list[type(value)]
    for location in "state", "dict", "set":
        assert LOCATIONS[location](narrow, wide, [value]) == [value]
    assert in_state(wide, narrow, [value]) == [value]
    for carry in LOCATIONS.values():
        with pytest.raises(ConfigurationError):
            carry(wide, narrow, [value * 2])
    with pytest.raises(ConfigurationError):
        in_command(narrow, wide, [value])


def test_rounding_is_checked_only_in_the_changed_field():
    old, new = (struct([SEAT, ("paid", kind, 0)]) for kind in (int, float))
    assert in_state(old, new, old(2**60 + 1, 5)) == new(2**60 + 1, 5.0)
    with pytest.raises(ConfigurationError, match="would be rounded"):
        in_state(old, new, old(5, 2**60 + 1))
    with pytest.raises(ConfigurationError):
        in_state(list[Any], list[list[float]], [[2**60 + 1]])
    assert in_state(list[Any], list[int | float], [2**60 + 1]) == [2**60 + 1]


@pytest.mark.parametrize("omits", [(True, False, False), (False, False, True)])
def test_default_cannot_change_if_any_release_omits_it(omits):
    programs = [
        codec(holder(argument=struct([("currency", str, default)], omit_defaults=each)))
        for default, each in zip(("EUR", "EUR", "USD"), omits, strict=True)
    ]
    start(*programs[:2], programs[1])
    with pytest.raises(ConfigurationError, match="had the default 'EUR'"):
        start(*programs)


def test_default_set_is_recognized_in_any_order():
    fields = [PAID, ("tags", frozenset[int], frozenset((8, 1)))]
    old, new, declared = struct([PAID]), struct(fields), evolved(added={"tags": 2})(struct(fields))
    assert in_state(new, old, new(5)) == old(5)
    assert in_command(declared, old, declared(5)) == old(5)


def test_failing_default_factory_does_not_prevent_a_start():
    @dataclasses.dataclass
    class Owner:
        name: str = ""

        def __init__(self, name=None):
            self.name = name.lower()

    row = struct([("owner", Owner, msgspec.field(default_factory=Owner))])
    assert in_state(row, row, row(Owner("Ann"))) == row(Owner("Ann"))


def test_going_back_from_a_baseline_without_declarations():
    second = codec(bank(move=command(added={"note": 2})(noted)))
    start(second, codec(bank(move=command(noted)), Baseline(2)), second, version=2)


def test_leases_return_after_their_last_object_was_removed():
    second = codec(bank(), Removed(2, Queue(str)))
    with pytest.raises(ConfigurationError, match=r"Baseline\(2\)"):
        start(second, codec(bank(), Removed(2, Queue(str)), Since(3, Locks())), version=2)
    third = codec(bank(), Baseline(2), Since(3, Locks()))
    start(second, third, third, second, version=2)


@pytest.mark.parametrize("before", [1, 2, 3])
def test_later_object_runs_earlier_migrations_when_it_is_added(before):
    added = bank(
        double=migration(3)(lambda self: setattr(self, "value", 2 * self.value)),
        fill=migration(2)(lambda self: setattr(self, "value", 5)),
    )
    machine = Objects([Counter(), Since(4, added)])
    machine.migrate(before, 3)
    assert added.value is None
    machine.migrate(3, 4)
    assert added.value == 10


def test_removed_object_without_commands_refuses_queries():
    class Rates(Replicated):
        rate: int = 7

        @query
        def current(self) -> int:
            return self.rate

    class Shop(Replicated):
        @command
        def sell(self) -> None: ...

    rates = Rates()
    with (
        Service(Shop(), Removed(2, rates)).testing(),
        pytest.raises(InvalidRequest, match="removed in version 2"),
    ):
        rates.current.wait()
