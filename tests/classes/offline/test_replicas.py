"""The entry of an import has the same effect on all replicas, whatever their bytes and their releases."""

from dataclasses import dataclass, field

import msgspec
import pytest
from msgspec.msgpack import encode

from totora import InvalidRequest, Table, Transactional, VersionTooNew, command, evolved
from totora.classes.caller.execution import marked
from totora.classes.declaring.tables.store import stores_of
from totora.classes.objects import Objects
from totora.classes.program.records.exports import EXPORTS_MAX, IDLE_NS
from totora.classes.program.records.sources import sources_of
from totora.classes.store.changes import RecordChange
from totora.raft.core.batch import Batch, Kind
from totora.rules import RULES, Rule
from totora.state.machine.moment import Moment

NAMES = (("Ledger", "accounts"),)


@dataclass
class First:
    cents: int
    tags: set[str] = field(default_factory=set)


@evolved(added={"note": 2}, renamed={"paid": "cents"})
class Second(msgspec.Struct, forbid_unknown_fields=True):
    paid: int
    tags: set[str] = set()
    note: str = ""


@evolved(removed={"tags": 2})
@dataclass
class Smaller:
    cents: int


def replica(kind, row=None, version=1):
    class Ledger(Transactional):
        accounts: Table[str, kind]

        @command
        def nothing(self) -> None: ...

    whole = Objects([Ledger()])
    whole.use_version(version)
    if row is not None:
        rows_of(whole).put("ann", encode(row))
    return whole


def rows_of(whole):
    return stores_of(whole.objects["Ledger"])["accounts"].rows


def change(key, value, expected=None):
    return RecordChange(0, encode(key), encode(value), 0, expected and encode(expected))


def write(whole, *changes, version=1, rules=RULES, names=NAMES):
    batch = Batch.build(Kind.ENTRIES, 1, 1, 1, b"", leader_time_ns=0, machine_version=1, rules=rules)
    with marked(rules, Moment(batch, 0)):
        return whole.program.records.write.direct(version, names, changes, False)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("kind", "row"),
    [
        (First, {"cents": 5, "tags": ["a", "b"]}),
        (First, {"tags": ["b", "a"], "cents": 5}),
        (Second, {"cents": 5, "tags": ["b", "a"]}),
        (Second, {"cents": 5, "tags": ["a", "b"], "note": ""}),
    ],
)
def test_equal_rows_in_other_bytes_get_the_same_decision(kind, row):
    whole, other = replica(kind, row), change("bob", {"cents": 1})
    assert write(whole, other, change("ann", {"cents": 9}, {"cents": 5, "tags": ["a"]})) == [1]
    assert write(whole, other, change("ann", {"cents": 9})) == [1]
    assert (rows_of(whole).count, rows_of(whole).get("ann")) == (1, encode(row))
    assert write(whole, other, change("ann", {"cents": 9}, {"cents": 5, "tags": ["a", "b"]})) == []
    assert (rows_of(whole).count, msgspec.msgpack.decode(rows_of(whole).get("ann"))["cents"]) == (2, 9)


@pytest.mark.parametrize("bad", [change("ann", {"cents": "5"}), change(5, {"cents": 5})])
def test_a_node_checks_each_record_before_it_stores_the_first(bad):
    whole = replica(First)
    with pytest.raises(ValueError, match="Expected"):
        write(whole, change("bob", {"cents": 1}), bad)
    assert not rows_of(whole).count


@pytest.mark.parametrize("options", [{"rules": Rule.IMPORTS - 1}, {"version": 2}])
def test_an_entry_for_other_rules_or_another_version_writes_nothing(options):
    whole = replica(First)
    with pytest.raises(InvalidRequest):
        write(whole, change("bob", {"cents": 1}), **options)
    assert not rows_of(whole).count


def test_a_value_is_written_as_the_version_in_force_reads_it():
    (source,) = sources_of(replica(Second).listed.values())
    assert source.encode(encode("ann"), Second(5), 1) == encode({"cents": 5, "tags": []})
    with pytest.raises(VersionTooNew):
        source.encode(encode("ann"), Second(5, note="a"), 1)
    assert b"note" in source.encode(encode("ann"), Second(5, note="a"), 2)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("kind", "row", "version", "must_wait"),
    [
        (Second, {"cents": 5}, 1, False),
        (Second, None, 1, True),
        (Second, None, 2, False),
        (Smaller, {"cents": 5}, 1, True),
        (Smaller, {"cents": 5}, 2, False),
    ],
)
def test_an_import_waits_where_the_previous_version_may_differ(kind, row, version, must_wait):
    (described,) = replica(kind, row, version).program.records.describe.direct().sources
    assert (described.waits_for is not None) == must_wait


def test_a_page_can_be_asked_for_again_and_exports_are_bounded():
    whole = replica(First, {"cents": 5})
    records = whole.program.records
    for id in range(EXPORTS_MAX + 1):
        assert records.begin_export.direct(bytes([id]), NAMES) == 1
    with pytest.raises(InvalidRequest, match="start the export again"):
        records.page.direct(b"\0", 1)
    whole.pass_time(1)
    assert records.page.direct(b"\1", 1) == records.page.direct(b"\1", 1) != ()
    whole.pass_time(IDLE_NS + 2)
    assert list(records.exports) == [b"\1"]
    assert records.page.direct(b"\1", 2) == ()


def test_the_previous_release_writes_the_rest_of_an_entry_with_a_new_attribute():
    """After going back, it may have to execute the entry again."""
    whole, rate = replica(First), RecordChange(1, encode("euro"), encode(2), 0, None)
    assert write(whole, change("bob", {"cents": 1}), rate, names=(*NAMES, ("Ledger", "rates"))) == []
    assert rows_of(whole).count == 1
