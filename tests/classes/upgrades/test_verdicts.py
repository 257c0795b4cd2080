"""The checks of a release refuse what would lose data, and accept the rest.

These tests call the checks with a `Log`, without a cluster. So `make test` can afford them, and they detect the seeded
bugs of the area `releases`.
"""

from typing import get_args

import pytest
from msgspec.msgpack import encode
from msgspec.structs import replace

from tests.classes.upgrades.edits import EDITS, objects_of
from tests.classes.upgrades.guide import documented
from tests.classes.upgrades.logs import Log, directory_catalog
from tests.classes.upgrades.transactional_edits import OWN_EDITS, transactional
from totora import ConfigurationError, VersionTooNew
from totora.classes.program.edits import kinds
from totora.classes.program.edits.judging import conflicts_of_marks
from totora.classes.program.edits.release_diff import ReleaseDiff
from totora.classes.program.edits.wording import describe
from totora.classes.program.previous_release import PreviousRelease
from totora.classes.program.program import Program
from totora.classes.store.changes import JobAdded
from totora.rules import Rule
from totora.schema.catalog import Release
from totora.schema.conflicts import Missing
from totora.schema.upgrade import Upgrade


def program_of(source):
    return Program(objects_of(source), needs_marks=True)


# -- the table of edits

NOT_JUDGED_BY_TYPES = {
    "add a `prepare()` that changes the state",  # A transactional class cannot have one.
    "add a `__post_init__` that changes a field",  # Only a stored value shows it.
    "convert a class with `converted=2`",  # The log of a plain class has no catalog.
}
EDITED = [(name, record) for name, edit in EDITS.items() for record in edit.records]


def verdict(sources):
    """Deploy each release but the last, and return whether a member can start with that one."""
    *earlier, last = map(program_of, sources)
    log = Log(earlier[0])
    for program in earlier[1:]:
        log.version = program.release.catalog.version
        log.lead(program, is_everywhere=True)
    return "refused" if log.conflicts_at_start(earlier[-1], last) else "kept"


@pytest.mark.release
@pytest.mark.parametrize(("name", "record"), [each for each in EDITED if each[0] not in NOT_JUDGED_BY_TYPES])
def test_edit_gets_the_documented_verdict(name, record):
    sources = map(transactional, EDITS[name].releases(record))
    assert verdict(sources) == documented(execute_on="leader")[name]["clean stop"]


@pytest.mark.release
@pytest.mark.parametrize("name", [each for each in OWN_EDITS if each not in NOT_JUDGED_BY_TYPES])
def test_edit_of_tables_and_jobs_gets_the_documented_verdict(name):
    outcomes = documented("edit of a transactional class", "leader")
    assert verdict(OWN_EDITS[name]) == outcomes[name]["clean stop"]


# -- single rules

SHOP = """
from msgspec import Struct
from totora import Baseline, Removed, Replicated, Since, Table, Transactional, command, evolved, migration
from totora.objects import Counter, Dict, Queue

@evolved({marks})
class Order(Struct, {options}):
    {fields}

class Shop({base}, {header}):
    orders: {orders}
    {attribute}

    @command
    def save(self, id: {id}) -> None: ...

{methods}

def objects(): return [Shop(), {more}]
"""
COUNT = "count: int"
PAID = "count: int; paid: int = 0"
OPTIONAL = "count: int | None"
JOBS = "Queue(Order, 'jobs')"


PARTS = {
    "marks": "",
    "options": "",
    "fields": COUNT,
    "base": "Transactional",
    "header": "",
    "orders": "Table[int, Order]",
    "attribute": "",
    "id": "int",
    "more": "",
}


def method_of(migration):
    """migration: its number, or the name of its method and the arguments of its mark."""
    name, arguments = (f"to_{migration}", migration) if isinstance(migration, int) else migration
    return f"    @migration({arguments})\n    def {name}(self) -> None: ..."


def shop(*, migrations=(), **parts):
    methods = "\n".join(map(method_of, migrations))
    assert parts.keys() <= PARTS.keys()
    return program_of(SHOP.format(**PARTS | parts, methods=methods))


def missing(conflicts):
    """The declarations that the conflicts ask for."""
    return {each for conflict in conflicts for each in conflict.missing}


def test_release_may_lack_an_addition_only_if_it_adds_nothing():
    """Otherwise the two may be a rename, which would hide the stored values."""
    log = Log(shop())
    log.lead(shop(fields=PAID), is_everywhere=False)
    assert not log.conflicts(shop())
    conflicts = log.conflicts(shop(attribute="visits: int"))
    assert missing(conflicts) == {Missing("type", "Order", "removed", "paid")}


def test_removal_of_a_field_needs_a_version_that_is_not_in_force():
    log = Log(shop(fields=PAID, migrations=[2]), version=2)
    assert not log.conflicts(shop(marks="removed={'paid': 3}", migrations=[2]))
    conflicts = log.conflicts(shop(marks="removed={'paid': 2}", migrations=[2]))
    assert missing(conflicts) == {Missing("type", "Order", "removed", "paid")}


def test_removal_of_an_attribute_needs_a_version_that_is_not_in_force():
    log = Log(shop(attribute="visits: int", migrations=[2]), version=2)
    assert not log.conflicts(shop(header="removed={'visits': 3}", migrations=[2]))
    conflicts = log.conflicts(shop(header="removed={'visits': 2}", migrations=[2]))
    assert missing(conflicts) == {Missing("class", "Shop", "removed", "visits")}


def test_removal_of_a_queue_needs_a_version_that_is_not_in_force():
    log = Log(shop(more=JOBS, migrations=[2]), version=2)
    assert not log.conflicts(shop(more=f"Removed(3, {JOBS})", migrations=[2]))
    conflicts = log.conflicts(shop(more=f"Removed(2, {JOBS})", migrations=[2]))
    assert missing(conflicts) == {Missing("objects", "jobs", "Removed")}


def test_field_of_the_first_release_is_removed_only_with_a_mark():
    conflicts = Log(shop(fields=PAID)).conflicts(shop())
    assert missing(conflicts) == {Missing("type", "Order", "removed", "paid")}


def test_attribute_of_the_first_release_is_removed_only_with_a_mark():
    conflicts = Log(shop(attribute="visits: int")).conflicts(shop())
    assert missing(conflicts) == {Missing("class", "Shop", "removed", "visits")}


def test_name_of_a_removed_field_returns_only_with_a_mark():
    log = Log(shop(marks="removed={'paid': 2}"), version=2)
    assert not log.conflicts(shop(fields=PAID, marks="added={'paid': 3}"))
    conflicts = log.conflicts(shop(fields=PAID, more="Baseline(2)"))
    assert missing(conflicts) == {Missing("type", "Order", "added", "paid")}


def test_type_of_a_row_narrows_only_with_a_migration():
    log = Log(shop(fields=OPTIONAL, migrations=[2]), version=2)
    assert not log.conflicts(shop(migrations=[2, 3]))
    assert log.conflicts(shop(migrations=[2]))


def test_type_of_the_values_of_a_dictionary_never_narrows():
    """No migration rewrites them."""
    log = Log(shop(more="Dict(int, 'items')"))
    wider = shop(more="Dict(int | None, 'items')")
    assert not log.conflicts(wider)
    wider.too_narrow = frozenset({("items", "")})
    log.lead(wider, is_everywhere=True)
    assert log.conflicts(shop(more="Dict(int, 'items')"))


def test_new_migration_needs_a_version_that_is_not_in_force():
    queue = f"Since(2, {JOBS})"
    log = Log(shop(more=queue), version=2)
    assert not log.conflicts(shop(more=queue, migrations=[3]))
    conflicts = log.conflicts(shop(more=queue, migrations=[2]))
    assert missing(conflicts) == {Missing("migration", "Shop", "", "to_2")}


MERGED = ("merged", 2)
NEW_OBJECT = "type('Coupons', (Shop,), {})()"


def texts(conflicts):
    return " ".join(each.text for each in conflicts)


@pytest.mark.parametrize(
    "parts",
    [
        {"migrations": [2, MERGED]},
        {"migrations": [MERGED]},
        {"migrations": [MERGED], "more": "Baseline(2)"},
        {"migrations": [2, MERGED], "more": "Baseline(2)"},
    ],
)
def test_migration_that_has_not_run_and_never_would_is_refused(parts):
    first, merged = shop(migrations=[2]), shop(**parts)
    log = Log(first, version=2)
    log.lead(shop(more="Baseline(2)", attribute="visits: int"), is_everywhere=True)
    directory = directory_catalog(first).after(directory_catalog(first), 2)
    without_log = list(Upgrade(directory, directory_catalog(merged), 2).conflicts())
    for conflicts in log.conflicts(merged), log.conflicts_at_start(first, merged), without_log:
        assert missing(conflicts) == {Missing("migration", "Shop", "", "merged")}
        assert "write @migration(3)" in texts(conflicts)


@pytest.mark.release
def test_migration_of_a_new_object_needs_a_version_that_is_not_in_force():
    log = Log(shop(migrations=[2]), version=2)
    conflicts = log.conflicts(shop(migrations=[2], more=NEW_OBJECT))
    assert missing(conflicts) == {Missing("objects", "Coupons", "Since")}
    assert "write Since(3, ...)" in texts(conflicts)
    assert "@migration(3)" not in texts(conflicts), "it would run again on Shop"
    marked = shop(migrations=[2], more=f"Since(3, {NEW_OBJECT})")
    assert not log.conflicts(marked)
    log.version = 3
    log.lead(marked, is_everywhere=True)
    assert not log.conflicts(shop(migrations=[2], more=f"Baseline(3), {NEW_OBJECT}"))


@pytest.mark.release
def test_migration_that_has_run_does_not_run_again_under_another_number():
    first = shop(migrations=[2])
    log = Log(first, version=2)
    renumbered = shop(migrations=[("to_2", 3)], more="Baseline(2)")
    directory = directory_catalog(first).after(directory_catalog(first), 2)
    without_log = Upgrade(directory, directory_catalog(renumbered), 2).conflicts()
    for conflicts in log.conflicts(renumbered), without_log:
        assert "has run as @migration(2)" in texts(conflicts)
    assert not log.conflicts(shop(migrations=[("again", 3)], more="Baseline(2)"))


@pytest.mark.release
def test_object_that_is_added_again_has_not_run_its_migration():
    first = shop(migrations=[2], more=NEW_OBJECT)
    removing = shop(migrations=[2], more=f"Removed(3, {NEW_OBJECT})")
    tidied = shop(migrations=[2], more="Baseline(3)")
    again = shop(migrations=[2], more=f"Baseline(3), {NEW_OBJECT}")
    log = Log(first, version=2)
    log.version = 3
    log.lead(removing, is_everywhere=True)
    assert not log.conflicts(removing)
    assert "would never run" in texts(log.conflicts(again))
    directory = directory_catalog(first).after(directory_catalog(first), 2)
    directory = directory_catalog(tidied).after(directory_catalog(removing).after(directory, 2), 3)
    assert "would never run" in texts(Upgrade(directory, directory_catalog(again), 3).conflicts())
    assert not list(Upgrade(directory, directory_catalog(removing), 3).conflicts())


@pytest.mark.release
@pytest.mark.parametrize("has_names", [True, False])
def test_release_with_an_earlier_baseline_returns_with_all_its_migrations(has_names):
    first = directory_catalog(shop(more="Baseline(3)"))
    directory = first.after(first, 1) if has_names else first
    previous = directory_catalog(shop(migrations=[2, 3], more="Baseline(2)"))
    assert not list(Upgrade(directory, previous, 3).conflicts())


@pytest.mark.release
def test_migration_is_renamed_with_a_declaration():
    log = Log(shop(migrations=[2]), version=2)
    assert "@migration(2, renamed='to_2')" in texts(log.conflicts(shop(migrations=[MERGED])))
    assert not log.conflicts(shop(migrations=[("merged", "2, renamed='to_2'")]))
    with pytest.raises(ConfigurationError, match="two migrations"):
        shop(migrations=[2, ("merged", "2, renamed='to_2'")])


def test_history_keeps_the_migrations_that_a_baseline_has_deleted():
    log = Log(shop(migrations=[2]), version=2)
    log.version = 3
    log.lead(shop(migrations=[3], more="Baseline(2)"), is_everywhere=True)
    assert not log.conflicts(shop(migrations=[2, 3]))
    assert log.conflicts(shop(migrations=[MERGED, 3]))


def log_without_names(first, version):
    """As release 0.6.0 writes it."""
    log = Log(first, version=version)
    objects = {name: replace(each, named_migrations=()) for name, each in log.catalog.objects.items()}
    log.catalog = replace(log.catalog, objects=objects, history=None)
    return log


@pytest.mark.release
def test_catalog_without_names_refuses_what_its_counts_show():
    tidied = shop(more="Baseline(2)")
    log = log_without_names(tidied, version=2)
    merged = shop(migrations=[MERGED], more="Baseline(2)")
    assert "write @migration(3)" in texts(log.conflicts_at_start(tidied, merged))
    assert not log.conflicts(shop(migrations=[2]))

    log = log_without_names(shop(migrations=[2]), version=2)
    assert "write Since(3, ...)" in texts(log.conflicts(shop(migrations=[2], more=NEW_OBJECT)))
    assert not log.conflicts(shop(migrations=[2], more="Baseline(2)"))


def test_catalog_without_names_allows_deleting_the_mark_of_an_object():
    log = log_without_names(shop(migrations=[2], more=f"Since(3, {NEW_OBJECT})"), version=3)
    assert not log.conflicts(shop(migrations=[2], more=f"Baseline(3), {NEW_OBJECT}"))


def test_names_that_only_a_directory_has_assumed_refuse_no_release():
    right = shop(migrations=[2])
    wrong = directory_catalog(shop(migrations=[MERGED]))
    log_without_names(right, version=2).show_to(right)
    assert not right.usability.conflicts_at_start(wrong.after(wrong, 2), directory_catalog(right), 2)


def test_first_leader_completes_a_catalog_without_names():
    tidied = shop(more="Baseline(2)")
    log = log_without_names(tidied, version=2)
    log.lead(tidied, is_everywhere=False)
    assert "`merged`" in texts(log.conflicts(shop(migrations=[MERGED], more="Baseline(2)")))
    assert not log.conflicts(shop(migrations=[2])), "the release before the baseline can return"


@pytest.mark.parametrize("added", ["", ", added={'tip': 2}"])
def test_record_of_a_command_loses_one_field_and_gains_another(added):
    first = shop(fields=PAID, id="Order")
    both = shop(fields=f"{COUNT}; tip: int = 0", id="Order", marks="removed={'paid': 2}" + added)
    log = Log(first)
    assert not log.conflicts_at_start(first, both)
    assert not log.conflicts_at_start(both, first)
    assert log.conflicts(shop(fields=f"{COUNT}; tip: int = 0", id="Order"))


@pytest.mark.release
def test_another_command_is_suggested_only_if_a_declaration_does_not_suffice():
    for fields, needs_command in (PAID, False), (f"{COUNT}; paid: int", True):
        first = shop(fields=fields, id="Order")
        conflicts = Log(first).conflicts_at_start(first, shop(id="Order"))
        assert ("add another command" in texts(conflicts)) == needs_command


@pytest.mark.release
def test_previous_release_learns_that_a_wider_value_prevents_its_return():
    log = Log(shop())
    wider = shop(fields=OPTIONAL)
    name = "Shop", "orders"
    log.agreed[name] = log.changes(wider).widened(name)
    assert "going back to this type is not possible" in texts(log.conflicts(shop()))
    assert "going back" not in texts(Log(wider).conflicts(shop()))


def test_migration_is_deleted_only_with_a_baseline():
    log = Log(shop(migrations=[2, 3]), version=3)
    assert not log.conflicts(shop(migrations=[3], more="Baseline(2)"))
    assert missing(log.conflicts(shop(migrations=[3]))) == {Missing("objects", "", "Baseline", value=2)}


def test_parameter_keeps_its_type():
    log = Log(shop())
    assert not log.conflicts(shop())
    assert log.conflicts(shop(id="str"))


def test_new_field_of_a_row_needs_a_default():
    log = Log(shop())
    assert not log.conflicts(shop(fields=PAID))
    assert log.conflicts(shop(fields="count: int; paid: int"))
    # A migration must read the rows before it can fill the field.
    assert log.conflicts(shop(fields="count: int; paid: int", migrations=[2]))


def test_queue_in_use_gets_no_later_mark():
    log = Log(shop(more=JOBS, migrations=[2]), version=2)
    assert not conflicts_of_marks(log.catalog, shop(more=f"Since(2, {JOBS})").release)
    assert conflicts_of_marks(log.catalog, shop(more=f"Since(3, {JOBS})").release)


def test_data_directory_refuses_an_unmarked_counter():
    """Every node executes its commands, and only the directory records those."""
    first = shop()
    log = Log(first)
    assert not log.conflicts_at_start(first, shop(more="Since(2, Counter('visits'))"))
    conflicts = log.conflicts_at_start(first, shop(more="Counter('visits')"))
    assert Missing("objects", "visits", "Since") in missing(conflicts)


def test_going_back_is_not_promised_if_every_node_can_store_a_wider_value():
    """Without a leader that executes commands, nothing refuses such a value."""
    stored = {"Shop": shop().signature.objects["Shop"].attributes}

    def obstacle(program):
        previous = PreviousRelease(program.objects, program.signature.objects, latest=2, saves_since=1)
        previous.releases = {1: Release(objects=stored)}
        return previous.obstacle(1, Rule.MARKED_VALUES, agreed=None)

    assert obstacle(shop(migrations=[2])) is None
    assert obstacle(shop(fields=OPTIONAL, migrations=[2])) is not None


@pytest.mark.release
def test_exact_type_decides_which_attribute_was_renamed():
    """`total` could be read as `optional` too, but that would leave no successor of its type for `maybe`."""
    log = Log(shop(attribute="total: int; maybe: int | None"))
    conflicts = log.conflicts(shop(attribute="optional: int | None"))
    assert missing(conflicts) == {
        Missing("class", "Shop", "removed", "total"),
        Missing("class", "Shop", "renamed", "optional", "maybe"),
    }


@pytest.mark.release
def test_field_in_the_middle_of_an_array_is_no_addition():
    """The last position is new, but the field there is not."""
    log = Log(shop(fields=PAID, options=ARRAY, id="Order"))
    assert not log.conflicts(shop(fields=f"{PAID}; tip: int = 0", options=ARRAY, id="Order"))
    assert log.conflicts(shop(fields=f"{COUNT}; tip: int = 0; paid: int = 0", options=ARRAY, id="Order"))


@pytest.mark.release
def test_field_that_moves_to_the_position_of_a_removed_one_is_reported_as_moved():
    parts = {"options": ARRAY, "more": VALUES}
    log = Log(shop(fields=f"{PAID}; tip: int = 0", **parts))
    log.version = 2
    log.lead(shop(fields=PAID, marks="removed={'tip': 2}", **parts), is_everywhere=True)
    moved = shop(fields=f"{COUNT}; tax: int = 0; paid: int = 0", migrations=[2], **parts)
    assert "`paid` was at position 2" in log.conflicts(moved)[0].text


# -- each kind of edit

ARRAY = "array_like=True"
KEYS = {"options": "frozen=True", "attribute": "seen: set[Order]"}
NO_PAID = {"marks": "removed={'paid': 2}"}
VERSION_2 = {"migrations": [2]}
BASELINE = {"more": "Baseline(2)"}
VALUES = "Dict(Order, 'items')"

# The releases that all members have run, the release with the edit, and a part of its message.
EXAMPLES = {
    kinds.AdditionMissing: ([{}, {"more": JOBS}], {"attribute": "visits: int"}, "Removed(2, 'jobs')"),
    kinds.ValueFieldMissing: (
        [{"more": JOBS}, {"more": JOBS, "fields": PAID}],
        {"more": JOBS, "attribute": "visits: int"},
        "Order.paid was added",
    ),
    kinds.FieldMissing: ([{}, {"fields": PAID}], VERSION_2, "because it adds version 2"),
    kinds.RequiredFieldMissing: ([{"fields": PAID}], {}, "removed={'paid': 2}"),
    kinds.KeyFieldMissing: ([KEYS | {"fields": PAID}], KEYS | NO_PAID, "may become equal"),
    kinds.AttributeMissing: ([{"attribute": "visits: int"}], {}, "removed={'visits': 2}"),
    kinds.MadePlain: (
        [{"orders": "dict[int, Order]"}],
        {"orders": "dict[int, Order]", "base": "Replicated"},
        "execute_on='all'",
    ),
    kinds.TypeChanged: ([{}], {"fields": "count: str"}, "was int and is now str"),
    kinds.FormChanged: ([{"orders": "dict[int | str, Order]"}], VERSION_2, "stored in another way"),
    kinds.NarrowedWithoutMigration: ([{"fields": OPTIONAL}], {}, "@migration(2)"),
    kinds.FirstDefaultLost: (
        [KEYS, KEYS | {"fields": f"{COUNT}; tip: int | None = None"}],
        KEYS | {"fields": f"{COUNT}; tip: int = 0"},
        "had the default None",
    ),
    kinds.ValuesUnreadable: (
        [{"more": "Dict(int | None, 'items')"}],
        {"more": "Dict(int, 'items')"},
        "keep the wider type",
    ),
    kinds.AdditionReplaced: (
        [{"options": ARRAY}, {"options": ARRAY, "fields": PAID}],
        {"options": ARRAY, "fields": f"{COUNT}; tip: int = 0"},
        "renamed={'tip': 'paid'}",
    ),
    kinds.UpgradeConflict: ([{}], {"id": "str"}, "Shop.save"),
    kinds.NameReused: (
        [{"attribute": "visits: int"}, {"header": "removed={'visits': 2}"}],
        BASELINE | {"attribute": "visits: int"},
        "@migration(3)",
    ),
    kinds.ReadyMadeObjectReused: (
        [{"more": VALUES}, {"more": f"Removed(2, {VALUES})"}],
        {"more": f"Since(3, {VALUES})"},
        "add Baseline(2)",
    ),
    kinds.LeasesReused: (
        [{"more": JOBS}, {"more": f"Removed(2, {JOBS})"}],
        {"more": "Baseline(2), Queue(int, 'mails')"},
        "the last queue or lock",
    ),
    kinds.FieldReused: ([{"fields": PAID}, NO_PAID], BASELINE | {"fields": PAID}, "added={'paid': 3}"),
    kinds.ValueFieldReused: (
        [{"more": VALUES, "fields": PAID}, NO_PAID | {"more": VALUES}],
        {"more": VALUES, "fields": PAID, "marks": "added={'paid': 3}"},
        "`paid` replaces a removed field",
    ),
    kinds.ObjectRemovedTooEarly: (
        [VERSION_2 | {"more": JOBS}],
        VERSION_2 | {"more": f"Removed(2, {JOBS})"},
        "its removal for version 3",
    ),
    kinds.FieldRemovedTooEarly: ([VERSION_2 | {"fields": PAID}], VERSION_2 | NO_PAID, "removed={'paid': 3}"),
}


# Only a node that executes the log asks about the marks of queues. A test above does that too.
@pytest.mark.release
@pytest.mark.parametrize(
    "kind", [each for each in get_args(kinds.Problem) if each is not kinds.QueueAddedTooLate]
)
def test_each_kind_of_edit_is_found_and_refused_with_its_message(kind):
    deployed, edited, words = EXAMPLES[kind]
    first, *later = (shop(**parts) for parts in deployed)
    log = Log(first, version=first.release.catalog.version)
    for program in later:
        log.version = program.release.catalog.version
        log.lead(program, is_everywhere=True)
    program = shop(**edited)
    edits = ReleaseDiff(log.catalog, log.agreed, program.release).edits()
    edit = next(each for each in edits if isinstance(each, kind))
    message = describe(edit, log.version, program.release.next_version(log.version)).text
    assert any(each.text.startswith(message) and words in each.text for each in log.conflicts(program))


# -- what a leader logs


def add_job(log, leader, count, *, is_everywhere):
    agreement = log.agreement(leader, is_everywhere=is_everywhere)
    agreement.check([JobAdded("jobs", 1, encode({"count": count}), is_delayed=False)])
    log.apply(leader, agreement.pending)


def test_agreed_type_widens_only_when_all_members_have_it():
    log = Log(shop(more=JOBS))
    before = dict(log.agreed)
    leader = shop(fields=OPTIONAL, more=JOBS)
    add_job(log, leader, 1, is_everywhere=False)
    with pytest.raises(VersionTooNew):
        add_job(log, leader, None, is_everywhere=False)
    assert log.agreed == before
    add_job(log, leader, None, is_everywhere=True)
    assert log.agreed != before


def test_wider_value_waits_for_the_version_of_its_release():
    log = Log(shop(more=JOBS))
    leader = shop(fields=OPTIONAL, more=JOBS, migrations=[2])
    with pytest.raises(VersionTooNew):
        add_job(log, leader, None, is_everywhere=True)
    log.version = 2
    log.lead(leader, is_everywhere=True)
    add_job(log, leader, None, is_everywhere=True)


def test_additions_wait_until_a_majority_is_known_to_stay_usable():
    log = Log(shop())
    changes = log.changes(shop(attribute="visits: int"))
    assert not list(changes.due(have_types=False, have_tables=False, is_outnumbered=True))
    assert list(changes.due(have_types=False, have_tables=False))


def test_previous_release_can_return_after_additions_on_all_members():
    log = Log(shop())
    log.lead(shop(fields=PAID, attribute="visits: int"), is_everywhere=True)
    assert ("Shop", "visits") in log.agreed
    assert not log.conflicts(shop())


def test_leader_that_has_gone_back_knows_which_fields_it_must_keep():
    log = Log(shop())
    newer = shop(fields=PAID)
    log.lead(newer, is_everywhere=True)
    assert not log.agreement(newer, is_everywhere=True).hidden
    assert log.agreement(shop(), is_everywhere=True).hidden == {("Shop", "orders"): {"Order"}}


def test_leader_keeps_a_removed_field_until_its_removal_is_in_force():
    log = Log(shop(fields=PAID))
    removing = shop(**NO_PAID)
    assert log.agreement(removing, is_everywhere=True).hidden == {("Shop", "orders"): {"Order"}}
    log.version = 2
    log.lead(removing, is_everywhere=True)
    assert not log.agreement(removing, is_everywhere=True).hidden
