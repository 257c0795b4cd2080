"""When an addition to SQLite methods still needs a mark, and what `check_upgrade` says about a release."""

from contextlib import closing
from dataclasses import replace

import pytest

from support.ports import free_addresses
from tests.released.logs.stored_log import StoredLog, replays
from tests.sqlite.deploys.edits import (
    CENTS,
    GUESTS,
    NONE_TO_INT,
    PAY,
    PRICE,
    method,
    migration,
    release,
)
from tests.sqlite.deploys.site import run
from totora import (
    Client,
    ConfigurationError,
    Node,
    Settings,
    SqliteMachine,
    VersionTooNew,
    check_upgrade,
    command,
)
from totora import migration as migration_mark
from totora.sqlite import SqlDatabase

MIGRATION = migration(2, PRICE)
UNMARKED = {"command": (method(PAY),), "parameter": GUESTS}
each_addition = pytest.mark.parametrize("addition", UNMARKED.values(), ids=UNMARKED)


async def start(site):
    await site.start(release())
    await site.outcome(release(), lambda store: store.book("Emma"))


async def load_level_14(log, site):
    """Give the hosts the data of a cluster that release 0.15.0 has stopped."""
    if log.is_recording:
        await start(site)
        await site.world.stop_all()
    log.load(site.world, f"cluster of {len(site.world.hosts)}")
    # SQLite 3.40.1 has written that log, and the hosts have no file with its rows.
    site.world.settings = replace(site.world.settings, accept_replay=100)


@pytest.mark.slow
@each_addition
@replays("CHECKED_METHODS")
def test_addition_needs_a_mark_until_the_feature_level_is_in_force(log, addition):
    async def scenario(site):
        await load_level_14(log, site)
        with pytest.raises(ConfigurationError, match="feature level 15 "):
            await site.start(release(*addition))
        await site.start(release())
        await site.deploy(release(*addition))

    run(scenario)


@pytest.mark.slow
@each_addition
def test_release_that_raises_the_version_marks_its_additions(addition):
    both = release(MIGRATION, *addition)

    async def scenario(site):
        await start(site)
        with pytest.raises(ConfigurationError, match=r"version 2 is not in force yet.*`totora finalize`"):
            await site.restart(1, both)
        await site.deploy(release(MIGRATION))
        with pytest.raises(ConfigurationError, match="`totora finalize`"):
            await site.restart(1, both)
        await site.finalize()
        await site.deploy(both)

    run(scenario)


@pytest.mark.slow
def test_marks_keep_working():
    marked = release(
        MIGRATION,
        method(PAY, "(since=2)"),
        *GUESTS,
        ("@command\n    def book", "@command(added={'guests': 2})\n    def book"),
        *CENTS,
        ("#DECORATOR", "@evolved(added={'cents': 2})"),
    )

    async def scenario(site):
        await start(site)
        for id in site.world.nodes:
            site.start_caller(id, release())
        await site.deploy(marked, 1)
        assert isinstance(await site.outcome(marked, lambda store: store.pay(1)), VersionTooNew)
        assert isinstance(await site.outcome(marked, lambda store: store.book("Anne", 4)), VersionTooNew)
        await site.finalize()
        assert await site.outcome(marked, lambda store: store.pay(1)) == 1
        await site.check()

    run(scenario)


@each_addition
def test_lone_node_without_a_hold_needs_no_marks(addition):
    both = release(MIGRATION, *addition)

    async def scenario(site):
        await load_level_14(log, site)
        await site.start(both)
        assert (
            await site.outcome(both, lambda store: store.one("SELECT price FROM bookings WHERE id = ?", 1))
            == 0
        )

    with StoredLog("CHECKED_METHODS") as log:
        run(scenario, size=1, hold=False)


def test_other_class_is_refused_for_its_commands():
    other = release(("class Store", "class Shop"), ("bookings", "orders"), ("\nasync", "Store = Shop\nasync"))

    async def scenario(site):
        await start(site)
        with pytest.raises(
            ConfigurationError, match=r"Store\.\w+ was removed: keep its name and that of its class"
        ):
            await site.restart(1, other)

    run(scenario, size=1)


def test_migration_method_is_refused():
    with pytest.raises(ConfigurationError, match=r"Store\.add_price never runs"):

        class Store(SqliteMachine):
            @migration_mark(2)
            def add_price(self) -> None: ...

            @command
            def book(self) -> None: ...


# -- check_upgrade


@pytest.fixture(scope="module")
def directory(tmp_path_factory):
    """The data directory of a stopped node of the first release."""
    path, store = tmp_path_factory.mktemp("deploys") / "data", release().Store()
    with Node(1, free_addresses(1), machine=store, data_dir=path, settings=Settings(segment_bytes=1 << 20)):
        store.book.wait("Emma")
    return path


@pytest.mark.slow
@pytest.mark.parametrize("replacements", [*UNMARKED.values(), CENTS, NONE_TO_INT, (("nights", "days"),)])
def test_check_passes_an_addition_silently(replacements, directory):
    assert check_upgrade(directory, machine=release(*replacements).Store()).warnings == ()


@pytest.mark.slow
@pytest.mark.parametrize(
    "replacements",
    [
        (("    id: int\n", "    id: Decimal\n"),),
        (("    id: int\n", "    id: float\n"),),
        (("    id: int\n", "    number: int = 0\n"),),
        (("-> str | int", "-> bytes"),),
        (("exists(self) -> int", "exists(self) -> bool"),),
        (("new_code(self) -> str", "new_code(self) -> UUID"),),
    ],
)
def test_check_warns_of_a_changed_result(replacements, directory):
    (warning,) = check_upgrade(directory, machine=release(*replacements).Store()).warnings
    assert warning.startswith("the result of Store.")


@pytest.mark.slow
def test_check_refuses_what_the_members_would_refuse(directory):
    with pytest.raises(ConfigurationError, match=r"(?s)Store\.pay is new.*`totora finalize`"):
        check_upgrade(directory, machine=release(MIGRATION, method(PAY)).Store())


# -- the default service


@pytest.mark.slow
def test_default_service_gains_methods_and_keeps_its_clients(tmp_path):
    class WithMethods(SqlDatabase):
        @command
        def add(self) -> None:
            self.db.execute("INSERT INTO visits VALUES (1)")

    nodes, settings = free_addresses(1), Settings(hold=True, segment_bytes=1 << 20)
    node = Node(1, nodes, machine=(database := SqlDatabase()), data_dir=tmp_path, settings=settings)
    with node, closing(database.connect()) as db, db:
        db.execute("CREATE TABLE visits (at)")
    methods = type("SqlDatabase", (WithMethods,), {})()
    with Node(1, nodes, machine=methods, data_dir=tmp_path, settings=settings):
        methods.add.wait()
        with Client(nodes, machine=(database := SqlDatabase())), closing(database.connect()) as db:
            assert db.execute("SELECT count(*) FROM visits").fetchall() == [(1,)]
