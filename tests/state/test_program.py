"""Tests that edits change the fingerprint of a program, and that nothing else does."""

import importlib.util
import sys
from dataclasses import dataclass
from zipfile import ZipFile

import pytest

from totora import Replicated, migration
from totora.classes.node.user_code.completeness import COMPARED_MAX, Completeness
from totora.classes.node.user_code.decoding_code import DecodingCode
from totora.machines import Objects
from totora.sim.workloads.key_value import KeyValue
from totora.state.fingerprint.program import LIBRARY_ONLY, fingerprint_of, fingerprint_of_method

FILES = {
    "__init__": "",
    "limits": "LIMIT = 10",
    "config": "from .limits import LIMIT",
    "rates": "def rate(): return 20",
    "prices": "from .rates import rate\ndef price(): return rate()",
    "views": "TITLE = 50",
    "rows": """
import typing, uuid
class Row(typing.NamedTuple):
    boot: str = uuid.uuid4().hex
    def total(self): return 60
""",
    "sizes": "import enum\nclass Size(enum.Enum):\n    S = 1\n    def grams(self): return 70",
    "shop": """
import uuid
from totora import Replicated, command
from . import prices
from .config import LIMIT
from .rows import Row
from .sizes import Size
BOOT = uuid.uuid4().hex
class Shop(Replicated):
    stock: int = 30
    rows: list[Row]
    @command
    def sell(self, size: Size | None, boot: str = BOOT) -> str:
        return f"{BOOT} {LIMIT} {prices.price()} 40"
""",
}


def fingerprint_in(path, monkeypatch):
    monkeypatch.syspath_prepend(path)
    try:
        return fingerprint_of(Objects([importlib.import_module("store_app.shop").Shop()]).signature.classes)
    finally:
        for name in [name for name in sys.modules if name.startswith("store_app")]:
            del sys.modules[name]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("value", "matters"),
    [("10", True), ("20", True), ("30", True), ("40", True), ("50", False), ("60", True), ("70", True)],
)
def test_fingerprint_follows_the_code_in_use(value, matters, tmp_path, monkeypatch):
    def load(new):
        folder = tmp_path / new / "store_app"
        folder.mkdir(parents=True)
        for name, text in FILES.items():
            (folder / f"{name}.py").write_text(text.replace(value, new))
        return fingerprint_in(folder.parent, monkeypatch)

    assert (load(value) != load("7")) == matters


@pytest.mark.slow
@pytest.mark.parametrize(
    ("head", "body"),
    [
        ("from .limits import LIMIT as MOST", "return MOST"),
        ("from .config import LIMIT\nMOST = 2 * LIMIT", "return MOST"),
        ("import os, store_app.limits as limits\nMOST = limits.LIMIT", "return MOST"),
        ("from . import (\n    rates,  # (net)\n    limits,\n)\nMOST = limits.LIMIT", "return MOST"),
        ("from .limits import *\nclass Plan: most = LIMIT", "return Plan.most"),
        ("import store_app.rates\nMOST = store_app.LIMIT", "return MOST"),
        ("", "from .config import LIMIT; return LIMIT"),
    ],
)
def test_fingerprint_follows_imports(head, body, tmp_path, monkeypatch):
    shop = f"import totora\n{head}\nclass Shop(totora.Replicated):\n @totora.command\n def sell(self) -> int:\n  {body}"

    def load(limit, preloaded):
        folder = tmp_path / f"{limit}{preloaded}" / "store_app"
        folder.mkdir(parents=True)
        init = "from .limits import LIMIT" if "store_app.LIMIT" in head else ""
        for name, text in (FILES | {"__init__": init, "shop": shop, "limits": f"LIMIT = {limit}"}).items():
            (folder / f"{name}.py").write_text(text)
        monkeypatch.syspath_prepend(folder.parent)
        importlib.import_module(f"store_app.{preloaded}")
        return fingerprint_in(folder.parent, monkeypatch)

    assert load(10, "config") == load(10, "views") != load(7, "views")


LAZY_IMPORTS = [
    ("lazy from .prices import price", "price()"),
    ("lazy from .prices import (\n    price as cost,  # (net)\n)", "cost()"),
    ("lazy import store_app.prices", "store_app.prices.price()"),
    ("lazy import store_app.prices as prices", "prices.price()"),
    ("X = 1; lazy\tfrom . import prices", "prices.price()"),
    ("from . import views", "views.price()"),
]


@pytest.mark.slow
@pytest.mark.parametrize("is_used", [False, True])
def test_fingerprint_follows_lazy_imports(is_used, tmp_path, monkeypatch):
    """An earlier Python cannot run them. There, as in a docstring, such a line must not count."""

    def load(number, head, value, rate, *, is_used):
        folder = tmp_path / f"{number}-{rate}-{is_used}" / "store_app"
        folder.mkdir(parents=True, exist_ok=True)
        shop = f"import totora\n{head}\ndef cost_now(): return {value}\nclass Shop(totora.Replicated):\n"
        shop += " @totora.command\n def sell(self) -> int: return cost_now()"
        files = {"shop": shop, "rates": f"def rate(): return {rate}", "views": LAZY_IMPORTS[0][0]}
        for name, text in (FILES | files).items():
            (folder / f"{name}.py").write_text(text)
        monkeypatch.syspath_prepend(folder.parent)
        if is_used:
            assert importlib.import_module("store_app.shop").cost_now() == rate
        return fingerprint_in(folder.parent, monkeypatch)

    sentence = '"""\nlazy import store_app.prices\n"""'
    assert load("text", sentence, "20", 20, is_used=is_used) == load("text", sentence, "20", 7, is_used=False)
    for number, (head, value) in enumerate(LAZY_IMPORTS):
        unused, edited = (load(number, head, value, rate, is_used=False) for rate in (20, 7))
        assert load(number, head, value, 20, is_used=is_used) == unused != edited, head


HOOK = """
from dataclasses import dataclass
@dataclass
class Shop:
    def __post_init__(self): self.cost = {}
"""


@pytest.mark.slow
@pytest.mark.parametrize(
    ("head", "value"),
    [
        *LAZY_IMPORTS,
        ("from .prices import price", "price()"),
        ("from . import prices", "prices.price()"),
        ("import store_app.prices", "store_app.prices.price()"),
        ("import store_app.prices as prices", "prices.price()"),
        ("import store_app.tax.price", "store_app.tax.price.price()"),
        ("from . import fees", "fees.price()"),
    ],
)
def test_use_of_a_lazy_import_changes_no_fingerprint(head, value, tmp_path, monkeypatch):
    """Nor does the fingerprint run an import. From Python 3.15 on, `__lazy_modules__` postpones the ordinary ones."""

    def load(rate, *, is_used=False):
        folder = tmp_path / f"{rate}-{is_used}" / "store_app"
        folder.mkdir(parents=True)
        shop = f"{head}\n{HOOK.format(value)}"
        files = {"shop": shop, "rates": f"def rate(): return {rate}", "views": LAZY_IMPORTS[0][0]}
        price = "from ..rates import rate\ndef price(): return rate()"
        files |= {"tax/__init__": "", "tax/price": price, "fees/price": price}
        files["fees/__init__"] = "__lazy_modules__ = ['store_app.fees.price']\nfrom .price import price"
        for name, text in (FILES | files).items():
            (folder / name).parent.mkdir(exist_ok=True)
            (folder / f"{name}.py").write_text(text)
        monkeypatch.syspath_prepend(folder.parent)
        try:
            spec = importlib.util.find_spec("store_app.shop")
            module = sys.modules[spec.name] = importlib.util.module_from_spec(spec)
            module.__lazy_modules__ = "store_app", "store_app.prices", "store_app.tax.price"
            spec.loader.exec_module(module)
            assert not is_used or module.Shop().cost == rate
            loaded = {name for name in sys.modules if name.startswith("store_app")}
            code, method = DecodingCode(module.Shop), fingerprint_of_method(module.Shop, "__post_init__")
            found = fingerprint_of([module.Shop]), code.fingerprint, code.checksum, code.settings, method
            assert {name for name in sys.modules if name.startswith("store_app")} == loaded
            assert module.Shop().cost == rate, "the program still works"
            return found
        finally:
            for name in [name for name in sys.modules if name.startswith("store_app")]:
                del sys.modules[name]

    unused, edited = load(20), load(7)
    assert unused == load(20, is_used=True)
    assert unused[0] != edited[0]
    assert unused[1] != edited[1]
    assert unused[4] != edited[4]


def test_lazy_module_is_not_loaded(tmp_path, monkeypatch):
    (path := tmp_path / "reports.py").write_text("raise ImportError('an optional dependency is missing')")
    spec = importlib.util.spec_from_file_location("lazy_reports", path)
    spec.loader = importlib.util.LazyLoader(spec.loader)
    monkeypatch.setitem(sys.modules, spec.name, module := importlib.util.module_from_spec(spec))
    spec.loader.exec_module(module)
    shop = type("Shop", (), {"__module__": spec.name, "reports": module})
    assert fingerprint_of([shop]) != LIBRARY_ONLY
    assert not Completeness({}, [shop]).holds()


def shop_in(path, monkeypatch):
    """The class `Shop` of the module in this file."""
    spec = importlib.util.spec_from_file_location(path.stem, path)
    monkeypatch.setitem(sys.modules, spec.name, module := importlib.util.module_from_spec(spec))
    spec.loader.exec_module(module)
    return module.Shop


COUNTING = "import itertools\nids = itertools.count({})\nclass Shop:\n def sell(self): return next(ids)"


@pytest.mark.slow
@pytest.mark.parametrize(("name", "constants"), [("small_shop", 25_000), ("mailbox", 0)])
def test_large_program_or_standard_name_hides_no_code(name, constants, tmp_path, monkeypatch):
    codes = type("Codes", (), {f"C{number}": number for number in range(constants)})
    fingerprints = set()
    for first in 1, 100:
        (path := tmp_path / f"{name}.py").write_text(COUNTING.format(first))
        classes = [shop_in(path, monkeypatch), codes]
        fingerprints.add(fingerprint_of(classes))
    assert len(fingerprints) == 2
    assert not Completeness({}, classes).holds()


@pytest.mark.slow
@pytest.mark.parametrize("is_frozen", [True, False])
def test_large_table_needs_a_replay_unless_its_rows_are_frozen(is_frozen):
    @dataclass(frozen=is_frozen)
    class Row:
        price: int

    shop = type("Shop", (), {"PRICES": [Row(price) for price in range(COMPARED_MAX)]})
    assert Completeness({}, [shop, Row]).holds() == is_frozen


def test_installed_base_class_may_have_data(tmp_path, monkeypatch):
    (folder := tmp_path / "site-packages").mkdir()
    (path := folder / "shared_shop.py").write_text(COUNTING.format(1))
    assert not Completeness({}, [type("Shop", (shop_in(path, monkeypatch),), {})]).holds()


def test_properties_of_a_descriptor_are_not_called():
    class Proxy:
        def __get__(self, instance, owner):
            return self

        @property
        def __wrapped__(self):
            raise RuntimeError("there is no request")

    assert fingerprint_of([type("Shop", (), {"user": Proxy()})]) != LIBRARY_ONLY


def test_code_of_totora_does_not_count():
    assert fingerprint_of([KeyValue]) == LIBRARY_ONLY


def test_zipped_program_keeps_its_fingerprint(tmp_path, monkeypatch):
    with ZipFile(path := tmp_path / "app.pyz", "w") as archive:
        for name, text in FILES.items():
            archive.writestr(f"store_app/{name}.py", text)
    assert fingerprint_in(path, monkeypatch) == fingerprint_in(path, monkeypatch)


def test_bytecode_does_not_count():
    @dataclass
    class Row:
        price: int

        def total(self):
            return 2 * self.price

    before = fingerprint_of([Row])
    for function in (Row.total, Row.__init__):  # Another Python compiles the same source differently.
        function.__code__ = function.__code__.replace(co_consts=(*function.__code__.co_consts, 0))
    assert fingerprint_of([Row]) == before


def test_function_without_a_module():
    """Libraries such as SQLAlchemy generate these, and count as the user's code after `pip install --target`."""
    kinds = [type("Shop", (), {"price": eval(f"lambda self: {n}", {})}) for n in (1, 1, 2)]  # noqa: S307
    first, same, changed = (fingerprint_of([kind]) for kind in kinds)
    assert first == same != changed


def test_migration_is_no_data_outside_the_state():
    class Shop(Replicated):
        total: int

        @migration(2)
        def reset(self) -> None:
            self.total = 0

    assert Completeness({"Shop": Shop()}, [Shop]).holds()
