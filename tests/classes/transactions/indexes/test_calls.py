"""Indexes in commands, queries, migrations and upgrades."""

import copy
import re
from dataclasses import dataclass

import msgspec
import pytest

from tests.classes.transactions.indexes.nodes import Nodes
from tests.classes.transactions.machines import Machine
from tests.classes.upgrades.folders import saved
from totora import (
    ConfigurationError,
    InvalidRequest,
    Node,
    NotUnique,
    Page,
    Replicated,
    Table,
    Transactional,
    VersionTooNew,
    check_upgrade,
    command,
    migration,
    query,
)
from totora.classes.declaring.state_version import StateVersion
from totora.classes.declaring.tables.store import stores_of
from totora.classes.node.user_code.short_code import is_short
from totora.classes.store.containers.rows import Rows
from totora.classes.transactions.indexes import entries, own_changes, sorting
from totora.classes.transactions.running import CurrentCall
from totora.machines import Objects


@dataclass
class User:
    name: str
    rank: int = 0


class Users(Transactional):
    rows: Table[int, User] = Table()
    by_rank = rows.index(lambda each: each.rank)

    @command
    def put(self, rows: dict[int, User]) -> None:
        self.rows.update(rows)

    @command
    def promote(self) -> int:
        count = 0
        for user in self.by_rank:
            user.rank += 10
            count += len(self.by_rank.where(user.rank))
            self.rows.pop(3, None)
        return count

    @query
    def listing(self, after: str | None) -> Page[User]:
        return self.by_rank.page(2, after=after)

    @query
    def ranked(self, rank: int) -> User:
        return self.by_rank.where(rank).one()


class UniqueUsers(Users):
    by_name = Users.rows.unique(lambda each: each.name)
    by_place = Users.rows.unique(lambda each: each.rank)


THREE = {1: User("ann", 1), 2: User("bob", 2), 3: User("eve", 3)}


def filled(kind=Users):
    replica = kind()
    replica.put.direct(copy.deepcopy(THREE))
    return replica


def test_loop_visits_the_first_matches_once_unless_it_deletes_them():
    users = filled()
    assert users.promote.direct() == 2
    assert list(users.by_rank) == [User("ann", 11), User("bob", 12)]


@pytest.mark.slow
@pytest.mark.parametrize(("order", "rank"), [(iter, 0), (reversed, 4_999)])
def test_loop_in_a_command_reads_only_the_entries_that_it_reaches(monkeypatch, order, rank):
    class Taking(Users):
        @command
        def take(self) -> int:
            return next(order(self.by_rank)).rank

    def counted(*args, **kwargs):
        for span in spans(*args, **kwargs):
            read.append(span)
            yield span

    (users := Taking()).put.direct({id: User("", id) for id in range(5_000)})
    read, spans = [], Rows.spans
    monkeypatch.setattr(Rows, "spans", counted)
    assert (users.take.direct(), len(read)) == (rank, 1)


def test_query_reads_the_index_of_its_version():
    machine = Machine(users := filled())
    version = StateVersion.of(machine.objects.group)
    version.keep()
    machine.call(users.promote)
    with CurrentCall() as call:
        version.show_to(call)
        assert machine.call(users.ranked, 3) == THREE[3]
    with pytest.raises(KeyError, match=r"Users\.by_rank"):
        machine.call(users.ranked, 3)


def test_only_a_single_lookup_is_a_short_query():
    objects = Objects([Users()])
    kinds = {
        name: objects.kind_of_query(getattr(Users, name).messages[f"Users.{name}"])
        for name in ("ranked", "listing")
    }
    assert (is_short(kinds["ranked"]), is_short(kinds["listing"])) == (True, False)


def test_changes_outside_of_a_call_and_copies_keep_the_indexes():
    users = filled(UniqueUsers)
    users.by_name.where("ann").one().rank = 9
    assert users.by_rank.keys() == copy.deepcopy(users).by_rank.keys() == [2, 3, 1]
    with pytest.raises(NotUnique):
        users.rows[4] = User("bob")
    users.rows[1].name = "bob"
    with pytest.raises(NotUnique):
        len(users.by_name)
    assert [each.name for each in users.by_name] == ["ann", "bob", "eve"]


def test_field_of_another_type_fails_each_read_until_it_is_corrected():
    class Careless(Users):
        @command
        def corrupt(self) -> list[int]:
            self.rows[1].rank = "high"
            for _ in range(2):
                with pytest.raises(TypeError, match=r"rows\[1\] does not fit its indexes: the field rank"):
                    len(self.by_rank)
            self.rows[1].rank = 7
            return self.by_rank.keys()

    assert filled(Careless).corrupt.direct() == [2, 3, 1]


def test_cursor_outlives_its_record_and_stays_in_its_selection():
    users = filled(UniqueUsers)
    cursor = users.by_rank.page(1).next
    assert re.fullmatch(r"[\w-]+", cursor)
    del users.rows[1]
    assert users.by_rank.page(10**30, after=cursor).items == [THREE[2], THREE[3]]
    assert users.by_rank.where(3).page(5, after=cursor).items == [THREE[3]]
    assert users.by_rank.page(1, after="") == users.by_rank.page(1)


def test_each_damage_of_a_cursor_is_an_invalid_request():
    users = filled(UniqueUsers)
    good = users.by_rank.page(1).next
    damaged = [good[:at] + each + good[at + 1 :] for at in range(len(good)) for each in ("", "A", "é", "=")]
    damaged += [good[:at] for at in range(1, len(good))]
    for cursor in {*damaged, good + "=", " " + good, 5, 0, good.encode(), users.by_name.page(1).next} - {
        good
    }:
        with pytest.raises(InvalidRequest, match="no cursor"):
            users.by_rank.page(1, after=cursor)


def test_rows_are_indexed_without_code_of_the_user_and_none_is_refused():
    @dataclass
    class Picky:
        rank: int

        def __post_init__(self):
            raise SystemExit

    class Follower(Transactional):
        rows: Table[int, Picky] = Table()
        by_rank = rows.index(lambda each: each.rank)

    rows = stores_of(replica := Follower())["rows"].rows
    rows.put(1, msgspec.msgpack.encode({"rank": 1}))
    for row in b"\xc1", b"\x81", *map(msgspec.msgpack.encode, ({"rank": "high"}, {}, [], None)):
        for store in rows.put, lambda key, row: rows.update([key], [row]):
            store(2, row)
            with pytest.raises(ConfigurationError, match="cannot read the indexed fields of 1 of the rows"):
                replica.by_rank.keys()
            rows.remove(2)
            assert replica.by_rank.keys() == [1]


@pytest.mark.slow
def test_restore_builds_the_indexes_and_sorts_only_small_pieces(monkeypatch):
    sizes, sort = [], sorting._sorted
    monkeypatch.setattr(sorting, "PIECE_ENTRIES", 512)
    monkeypatch.setattr(sorting, "_sorted", lambda *run: sizes.append(len(run[0])) or sort(*run))
    (users := Users()).put.direct({id: User("", id * 7919 % 5_000) for id in range(5_000)})
    Machine(restored := Users()).restore(Machine(users))
    monkeypatch.delattr(entries.Entries, "build")
    assert restored.by_rank.keys() == users.by_rank.keys()
    assert 0 < max(sizes) < 2_000


def test_conversion_keeps_the_indexes_without_building_them(monkeypatch):
    class Converted(Users, converted=2):
        @command
        def renew(self) -> list[int]:
            self.rows.clear()
            self.rows.update({5: User("", 2), 6: User("", 1)})
            return self.by_rank.keys()

    monkeypatch.delattr(entries.Entries, "build")
    machine = Machine(users := filled(Converted))
    machine.objects.use_version(1)
    assert machine.call(users.renew) == [6, 5]
    machine.objects.use_version(2)
    assert users.by_rank.keys() == [6, 5]


@pytest.mark.slow
def test_results_errors_and_a_warning_come_from_the_leader(monkeypatch):
    monkeypatch.setattr(own_changes, "COMPARISONS_WARNED", 1)

    async def scenario(nodes):
        users = nodes.at(nodes.leader % 3 + 1)
        await users.put(THREE)
        with pytest.raises(
            NotUnique, match=r"UniqueUsers\.by_name: the rows 1 and 4 have the same name"
        ) as raised:
            await users.put({4: User("ann", 4)})
        assert raised.value.index == "UniqueUsers.by_name"
        with pytest.raises(NotUnique):
            await nodes.import_rows(1, {4: User("ann", 4)})
        assert (await users.listing((await users.listing(None)).next)).items == [THREE[3]]
        with pytest.raises(InvalidRequest):
            await users.listing("damaged")
        await users.promote()
        assert [each["node"] for _, _, event, each in nodes.world.log if event == "many_lookups"] == [
            nodes.leader
        ]

    Nodes().run(UniqueUsers, scenario)


@pytest.mark.slow
@pytest.mark.parametrize("collides", [False, True])
def test_migration_is_checked_when_it_ends(collides):
    class Migrated(UniqueUsers):
        @migration(2, table="rows")
        def shift(self, id: int, user: User) -> None:
            user.rank = min(user.rank + 1, 600 if collides else 601)
            assert id in self.by_rank.where(user.rank).keys()  # noqa: SIM118 - it is no mapping

    async def scenario(nodes):
        await nodes.at(1).put(
            {id: User(str(id // 2), id) for id in range(1, 601)}
        )  # The names have duplicates.
        await nodes.start(Migrated, 1, 2, 3)

        def failures():
            return [fields for _, _, event, fields in nodes.world.log if event == "migration_failed"]

        await nodes.world.until(lambda: failures() or nodes.at(1).program_version == 2)
        assert ("the rows 600 and 599 have the same rank" in str(failures())) is collides
        for id in nodes.hosts:
            assert await nodes.at(id).ranked(2) == (User("1", 2) if collides else User("0", 2))

    Nodes().run(Users, scenario)


@pytest.mark.slow
def test_existing_duplicates_are_named_and_stop_nothing(tmp_path):
    async def scenario(nodes):
        await nodes.at(1).put({1: User("ann", 1), 2: User("ann", 2), 3: User("ann", 3)})
        await nodes.start(UniqueUsers, 1, 2, 3)
        await nodes.at(1).put({1: User("ann", 5), 3: User("eve", 3)})
        with pytest.raises(NotUnique):
            await nodes.at(1).put({3: User("ann", 3)})
        await nodes.hosts[1].stop()
        saved(nodes.hosts[1].disk, tmp_path)

    Nodes().run(Users, scenario)
    (warning,) = check_upgrade(tmp_path, [users := UniqueUsers("it")]).warnings
    assert warning.startswith("UniqueUsers.by_name: the rows 1 and 2 have the same name. In all, 2 rows")
    with pytest.raises(NotUnique):
        users.by_name.where("ann").one()


def test_unique_index_is_refused_where_every_node_executes_commands():
    class Counter(Replicated):
        count: int

    for objects, execute_on in ([UniqueUsers()], "all"), ([UniqueUsers(), Counter()], None):
        with pytest.raises(ConfigurationError, match=r"UniqueUsers\.by_name is unique"):
            Node(1, {1: ("127.0.0.1", 1)}, objects=objects, execute_on=execute_on, data_dir=":memory:")


def test_entry_that_every_node_executes_keeps_its_effect():
    machine = Machine(users := filled(UniqueUsers))
    machine.call(users.put, {4: User("ann", 4)})
    assert users.by_name.where("ann").keys() == [1, 4]


@pytest.mark.slow
def test_callers_send_no_command_until_the_leader_checks_it():
    class Converted(UniqueUsers, converted=2):
        pass

    async def scenario(nodes):
        await nodes.at(1).put(THREE)
        await nodes.start(Converted, 1)
        with pytest.raises(VersionTooNew):
            await nodes.at(1).put({4: User("ann", 4)})
        await nodes.start(Converted, 2, 3)
        await nodes.world.until(lambda: nodes.at(1).program_version == 2)
        with pytest.raises(NotUnique):
            await nodes.at(1).put({4: User("ann", 4)})

    Nodes().run(Users, scenario)
