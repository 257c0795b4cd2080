"""The checks of Django's migrations in `deploy.sh` and `switch.sh`, with real releases and a real node."""

import shutil
import sys
from pathlib import Path

import pytest

from support.ports import free_addresses
from support.waiting import HANG_S
from tests.deploy.page import DEPLOY, FOR_DJANGO
from tests.django.projects import PROGRAMS, Project

pytestmark = pytest.mark.slow

SETTINGS = f"""
print("The settings may print.")
INSTALLED_APPS = ["shop"]
DATABASES = {{"default": {{"ENGINE": "totora.django", "OPTIONS": {{"timeout": {HANG_S}}}}}}}
"""
MODELS = """
from django.db.models import *

class Tag(Model):
    id = AutoField(primary_key=True)

class Item(Model):
    id = AutoField(primary_key=True)
    name = TextField(null=True, db_column="Name")
    tags = ManyToManyField(Tag)
    phone = TextField(null=True, blank=True)
    rank = IntegerField(null=True, default=None)
    seen = DateTimeField(null=True, auto_now=True)
    points = IntegerField(db_default=0)
    total = IntegerField(default=0)
    double = GeneratedField(expression=F("id") * 2, output_field=IntegerField(), db_persist=True)

class Word(Model):
    id = IntegerField(primary_key=True, db_column="rowid")
    word = TextField()

    class Meta:
        db_table = "words"

class Exercise(Model):
    id = AutoField(primary_key=True)

    class Meta:
        db_table = "Übungen"

class Legacy(Model):
    id = AutoField(primary_key=True)

    class Meta:
        managed = False
"""
"""The table of `Legacy` never exists. The models no longer use the column `unused` and the table `shop_gone`."""
FIRST = """
CreateModel("Tag", [("id", AutoField(primary_key=True))]),
CreateModel("Gone", [("id", AutoField(primary_key=True))]),
CreateModel("Item", [("id", AutoField(primary_key=True)), ("name", TextField(null=True, db_column="Name")),
    ("unused", TextField(null=True)), ("tags", ManyToManyField("shop.Tag")),
    ("phone", TextField(null=True, blank=True)), ("points", IntegerField(db_default=0)), ("total", IntegerField(default=0)),
    ("rank", IntegerField(null=True, default=None)), ("seen", DateTimeField(null=True, auto_now=True)),
    ("double", GeneratedField(expression=F("id") * 2, output_field=IntegerField(), db_persist=True))]),
CreateModel("Exercise", [("id", AutoField(primary_key=True))], {"db_table": "Übungen"}),
RunSQL("CREATE VIRTUAL TABLE words USING fts5(word)"),
"""
REMOVE = 'RemoveField("Item", "name")'
ADD_NULLABLE = 'AddField("Item", "price", IntegerField(null=True))'
GENERATED = 'GeneratedField(expression=F("id"), output_field=IntegerField(), db_persist=True)'
MISSING = "the column shop_item.name is missing"
REQUIRED = "the column shop_item.price is NOT NULL"

CASES = {
    "remove a column": ([REMOVE], MISSING),
    "rename a column": (['AlterField("Item", "name", TextField(null=True, db_column="title"))'], MISSING),
    "rename a table": (['RenameModel("Tag", "Label")'], "the table shop_tag is missing"),
    "remove a relation": (['RemoveField("Item", "tags")'], "the table shop_item_tags is missing"),
    "plain SQL": (['RunSQL("ALTER TABLE shop_item DROP COLUMN name")'], MISSING),
    "default only in Python": (['AddField("Item", "price", IntegerField(default=1))'], REQUIRED),
    "NOT NULL in two steps": (
        [ADD_NULLABLE, 'AlterField("Item", "price", IntegerField(default=1))'],
        REQUIRED,
    ),
    "missing in between": ([REMOVE, 'AddField("Item", "name", TextField(null=True))'], MISSING),
    "no longer optional": (
        ['AlterField("Item", "phone", TextField(default=""))'],
        "shop_item.phone is NOT NULL",
    ),
    "default of None": (
        ['AlterField("Item", "rank", IntegerField(default=0))'],
        "shop_item.rank is NOT NULL",
    ),
    "filled by Django": (['AlterField("Item", "seen", DateTimeField(auto_now=True))'], None),
    "default removed": (
        ['AlterField("Item", "points", IntegerField(default=0))'],
        "shop_item.points is NOT NULL",
    ),
    "becomes generated": (
        [f'RemoveField("Item", "total"), AddField("Item", "total", {GENERATED})'],
        "shop_item.total is generated",
    ),
    "no longer generated": (
        ['RemoveField("Item", "double"), AddField("Item", "double", IntegerField(default=0))'],
        "shop_item.double is NOT NULL",
    ),
    "table beyond ASCII": (['DeleteModel("Exercise")'], "the table Übungen is missing"),
    "filled by the code": (['AlterField("Item", "name", TextField(default="", db_column="Name"))'], None),
    "additions": (
        [
            ADD_NULLABLE,
            'AddField("Item", "size", IntegerField(db_default=1))',
            'AddField("Item", "twice", GeneratedField(expression=F("id") * 2, output_field=IntegerField(), db_persist=True))',
            'CreateModel("New", [("id", AutoField(primary_key=True)), ("size", IntegerField())])',
        ],
        None,
    ),
    "remove what is unused": (['RemoveField("Item", "unused"), DeleteModel("Gone")'], None),
    "only Django's state": (
        [f"SeparateDatabaseAndState(state_operations=[{REMOVE}])", 'RenameModel("Gone", "Past")'],
        None,
    ),
    "rows": (
        [
            'RunPython(lambda *_: open("ran", "x")), RunSQL("-- Link.\\nINSERT INTO shop_item_tags VALUES (1, 1, 1)")'
        ],
        None,
    ),
}
"""The operations of each pending migration, and the problem that they cause for release 1."""

ON_THIS_MACHINE = r"""
cd cluster
. ./common.sh
. ./pausing.sh
export TOTORA_NODES PAUSE= PAUSED=
as-service() (cd "$RELEASES/${2##*/}"; exec "${@:3}")
on() { if [[ $2 = readlink* ]]; then echo /srv/releases/1; else (set -e; eval "$2"); fi; }
"""


class Site:
    """The folders of releases 1 and 2, and the scripts' functions, which run their commands here instead of on a host."""

    def __init__(self, folder, programs):
        nodes = "1={}:{}".format(*free_addresses(1)[1])
        self.folder = folder
        self.project = Project(
            folder, programs, TOTORA_NODES=nodes, RELEASES=str(folder), DJANGO_SETTINGS_MODULE="settings"
        )
        shutil.copytree(DEPLOY, folder / "cluster")
        variables = f"{FOR_DJANGO}TOTORA_NODES={nodes}\nMIGRATE='python -m django migrate'\n"
        (folder / "cluster/environment").write_text(variables)
        (folder / "1/shop/migrations").mkdir(parents=True)
        for name, text in {
            "settings": SETTINGS,
            "shop/models": MODELS,
            "shop/migrations/__init__": "",
        }.items():
            (folder / f"1/{name}.py").write_text(text)
        self._add_migration(1, 0, FIRST)

    def _add_migration(self, release, number, operations):
        (self.folder / f"{release}/shop/migrations/m{number}.py").write_text(
            "from django.db.migrations import *\nfrom django.db.models import *\n"
            f"class Migration(Migration):\n    operations = [{operations}]\n"
            f"    dependencies = {[('shop', f'm{number - 1}')] if number else []}\n"
        )

    def upload(self, migrations):
        """Create release 2, whose models do not matter."""
        shutil.rmtree(self.folder / "2", ignore_errors=True)
        shutil.copytree(self.folder / "1", self.folder / "2")
        for number, operations in enumerate(migrations, start=1):
            self._add_migration(2, number, operations)

    def migrate(self, release, target=""):
        self.project.run(f"cd {release}; python -m django migrate {target}")

    def call(self, function, code=0):
        return self.project.run(ON_THIS_MACHINE + function, code)

    def running(self):
        return self.project.running("totora run totora.django:service --id 1 --data data")


@pytest.fixture(scope="module", params=PROGRAMS)
def migrated(request, tmp_path_factory):
    site = Site(tmp_path_factory.mktemp("site"), request.param)
    with site.running():
        site.migrate(1)
        yield site


@pytest.mark.parametrize("case", CASES)
def test_pending_migrations_are_refused_only_if_they_break_the_running_release(migrated, case):
    """All cases share one database, so later ones would fail if a check changed it."""
    migrations, problem = CASES[case]
    migrated.upload(migrations)
    printed = migrated.call("require_pause_for_breaking_migrations 2", code=1 if problem else 0)
    assert problem is None or (problem in printed and "would break release 1" in printed), printed
    assert not (migrated.folder / "2/ran").exists()


@pytest.mark.parametrize("pause", ["", "1"])
@pytest.mark.parametrize(
    ("migrations", "is_refused"),
    [([], True), ([ADD_NULLABLE], True), (['AlterField("Item", "total", IntegerField(null=True))'], False)],
)
def test_release_may_drop_only_a_field_whose_column_is_optional(migrated, pause, migrations, is_refused):
    migrated.upload(migrations)
    (migrated.folder / "2/shop/models.py").write_text(MODELS.replace("    total =", "    # total ="))
    call = f"IDS=1 PAUSE={pause} require_pause_for_breaking_migrations 2"
    printed = migrated.call(call, code=int(is_refused))
    assert ("shop_item.total" in printed) == is_refused


def test_column_that_python_may_drop_is_no_reason_to_refuse_a_pause(migrated):
    migrated.upload(['SeparateDatabaseAndState([RunPython(RunPython.noop)], [RemoveField("Item", "total")])'])
    (migrated.folder / "2/shop/models.py").write_text(MODELS.replace("    total =", "    # total ="))
    assert "shop_item.total" not in migrated.call(
        "IDS=1 PAUSE=1 require_pause_for_breaking_migrations 2", code=0
    )


def test_release_is_refused_only_while_a_later_migration_has_broken_it(tmp_path):
    site = Site(tmp_path, Path(sys.executable).parent)
    site.upload([ADD_NULLABLE, REMOVE])
    with site.running():
        assert "Could not" not in site.call("require_fitting_schema 1"), "its own migrations are pending"
        site.migrate(2, "shop m1")
        assert "Could not" not in site.call("require_fitting_schema 1")
        site.migrate(2)
        for action in "compare", "foresee":
            assert MISSING in site.call(f"require_fitting_schema 1 {action}", code=1)
        site.migrate(2, "shop m1")
        site.call("require_fitting_schema 1")

        (tmp_path / "1/settings.py").write_text("raise ImportError")
        assert "could not check" in site.call("require_pause_for_breaking_migrations 2", code=1)
        site.migrate(2)
        site.call(
            "require_pause_for_breaking_migrations 2"
        )  # Without migrations, a correction needs no pause.
