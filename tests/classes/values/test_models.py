"""What is special about pydantic models (docs/reference/types.md). The tests over all kinds of records have the rest."""

import enum
import subprocess
import sys
from dataclasses import dataclass
from datetime import date, datetime
from decimal import Decimal
from pathlib import Path
from types import SimpleNamespace
from typing import Annotated, Any, Generic, Literal, TypeVar
from uuid import UUID, uuid4

import msgspec
import pydantic
import pytest
from pydantic import BaseModel, Field, RootModel, create_model
from typing_extensions import TypeAliasType

from support.ports import free_addresses
from support.waiting import HANG_S
from tests.classes.holders import holder, only_command, restart
from totora import (
    Client,
    ConfigurationError,
    InvalidRequest,
    Node,
    Replicated,
    Service,
    Settings,
    command,
    evolved,
    query,
)
from totora.classes.caller.execution import Execution
from totora.classes.node.user_code.completeness import Completeness
from totora.classes.transactions.running import RUNNING
from totora.classes.values.attributes import state_of
from totora.errors import SnapshotFailed, VersionTooNew
from totora.facade.machine_api import codec_of
from totora.machines import Objects
from totora.objects import Dict, Set
from totora.raft.wire.entries import EntryCodec
from totora.raft.wire.exceptions import decode_exception, encode_exception
from totora.raft.wire.results import encode_with_digests
from totora.schema import models
from totora.schema.compatibility import difference
from totora.schema.schema_reader import schema_of

T = TypeVar("T")
Color = enum.Enum("Color", "RED")
Kind = enum.StrEnum("Kind", "CAT DOG")
URL = "https://example.com"
CALLS = []


class Cat(BaseModel):
    kind: Literal[Kind.CAT] = Kind.CAT
    age: int = 0


class Dog(BaseModel):
    kind: Literal["dog"] = "dog"
    friend: "Cat | Dog | None" = None


Pet = Annotated[Cat | Dog, Field(discriminator="kind")]


class Seat(BaseModel, frozen=True):
    row: int = 0


class Page(BaseModel, Generic[T]):
    items: list[T]


class Folder(BaseModel):
    parent: "Folder | None" = None
    children: "list[Folder]" = []


@dataclass
class Box:
    seat: Seat


class Order(BaseModel):
    id: UUID = Field(default_factory=lambda: CALLS.append("factory") or uuid4())
    cents: Annotated[int, pydantic.AfterValidator(lambda euros: CALLS.append("validator") or euros * 100)]

    def model_post_init(self, context):
        CALLS.append("post init")


class Orders(Replicated):
    rows: list[Order]

    @command
    def add(self, order: Order, seat: Seat = Seat()) -> Order:  # noqa: B008 - it is frozen
        self.rows.append(order)
        return order

    @query
    def find(self, order: Order) -> list[Order]:
        return [each for each in self.rows if each == order]


def row(hint, default=..., **config):
    return create_model("Row", it=(hint, default), __config__=config)


def carried(value, kind):
    return EntryCodec(kind).decode(EntryCodec(type(value)).encode(value))


@pytest.mark.slow
def test_validation_runs_only_at_the_caller(tmp_path):
    CALLS.clear()
    order, nodes = Order(cents=49), free_addresses(1)
    for count in (1, 2):
        orders, by_name = Orders(), Dict(Order)
        node = Node(1, nodes, objects=[Orders(), Dict(Order)], data_dir=tmp_path)
        with node, Client(nodes, objects=[orders, by_name]):
            assert orders.add.wait(order) == order
            assert orders.find.wait(order) == [order] * count
            by_name.put.wait(str(count), order)
            assert by_name.get.wait("1") == order
    assert CALLS == ["factory", "validator", "post init"]


SUPPORTED = {
    "constraints": row(list[Annotated[pydantic.PositiveInt, Field(lt=9)]] | None)(it=[1]),
    "broken constraint": row(pydantic.PositiveInt).model_construct(it=-1),
    "scalars": row(tuple[Decimal, date, bytes, Color, Literal["a"]])(
        it=("1.50", "2020-01-02", b"\xff", 1, "a")
    ),
    "date types": row(list[pydantic.PastDate | None])(it=["2020-01-02"]),
    "json": row(pydantic.JsonValue)(it={"a": [1]}),
    "union": row(list[int | str])(it=[1, "1"]),
    "keys": row(dict[tuple[int, UUID], set[Seat]])(it={(1, UUID(int=1)): {Seat(), Seat(row=1)}}),
    "dataclass": row(Box)(it=Box(Seat())),
    "excluded": row(int, Field(0, exclude=True))(it=1),
    "serializer": row(Annotated[int, pydantic.PlainSerializer(hex)])(it=1),
    "aliases": create_model("Row", a=(int, Field(alias="b")), b=(int, Field(alias="a")))(a=1, b=2),
    "generic": Page[Seat](items=[Seat(), Seat(row=0)]),
    "root": RootModel[list[Seat]]([Seat()]),
    "recursive": Folder(children=[Folder()]),
    "tagged union": row(list[Pet | None])(it=[Cat(), Dog(friend=Dog(friend=Cat(age=1))), None]),
    "type alias": row(TypeAliasType("Pets", list[Pet]))(it=[Dog()]),
    "mixed union": row(list[Seat | list[Seat] | date])(it=[Seat(), [Seat()], date.min]),
    "urls": row(dict[pydantic.HttpUrl, set[pydantic.AnyUrl]])(it={URL: [URL, "ftp://ü.example/a b"]}),
    "empty path": row(pydantic.HttpUrl, url_preserve_empty_path=True)(it=URL),
    "secret": row(pydantic.SecretStr | None)(it="word"),
    "enum values": row(dict[Kind, Literal[Kind.DOG]], use_enum_values=True)(it={"cat": Kind.DOG}),
    "parsed time": row(datetime)(it="2020-01-02T03:04:05Z"),
    "default None": row(str, None)(),
    "no fields": create_model("Row")(),
}


@pytest.mark.slow
@pytest.mark.parametrize("value", SUPPORTED.values(), ids=SUPPORTED)
def test_model_arrives_unchanged(value):
    restored, losses = restart(holder(rows=(list[type(value)], [value])))
    assert losses == []
    for copy in (carried(value, type(value)), *restored.rows):
        assert (type(copy), copy, copy.model_fields_set) == (type(value), value, value.model_fields_set)
    assert list(Objects([restored]).capture(sort_sets=True).parts())


def test_enum_members_in_the_state_stay_members():
    kind = row(Kind, Kind.CAT, use_enum_values=True)
    restored, losses = restart(holder(rows=(list[kind], [kind(), kind(it=Kind.CAT)])))
    assert ([type(each.it) for each in restored.rows], losses) == ([Kind, str], [])


class Pets(Replicated):
    rows: list[Pet]

    @command
    def add(self, pet: Pet | None) -> Cat | Dog:
        self.rows.append(pet)
        return pet

    @query
    def others(self, pet: Cat | Dog) -> Page[Cat | Dog]:
        return Page(items=[each for each in self.rows if each != pet])


@pytest.mark.slow
def test_union_works_in_each_use(tmp_path):
    nodes, pets, by_name = free_addresses(1), Pets(), Dict(Pet)
    node = Node(1, nodes, objects=[Pets(), Dict(Pet)], data_dir=tmp_path)
    with node, Client(nodes, objects=[pets, by_name]):
        for pet in (Cat(), Dog()):
            by_name.put.wait("a", pet)
            assert pets.add.wait(pet) == by_name.get.wait("a") == pet
        assert pets.others.wait(Cat()).items == [Dog()]
    assert restart(holder(rows=(list[Pet], [Dog(), Cat()])))[0].rows == [Dog(), Cat()]


def test_union_members_evolve():
    fish = evolved(since=2)(create_model("Fish", kind=(Literal["fish"], "fish"), age=(int, 0)))
    cat = evolved(renamed={"years": "age"})(
        create_model("Cat", kind=(Literal[Kind.CAT], Kind.CAT), years=(int, 0))
    )
    old, new = EntryCodec(list[Pet]), EntryCodec(list[fish | Dog | cat], version=2)
    assert new.schema.at(1).digest == old.schema.digest
    assert old.decode(new.encode([cat(kind=Kind.CAT, years=3)])) == [Cat(age=3)]
    with pytest.raises(VersionTooNew):
        new.encode([fish(age=1)])
    new.in_force(2)
    assert new.decode(new.encode([fish(age=1)])) == [fish(age=1)]


@pytest.mark.parametrize(
    ("former", "now", "error"),
    [
        (Pet, Pet | create_model("Fish", kind=(Literal["fish"], ...)), "@evolved(since=2) above Fish"),
        (Pet, Cat | create_model("Dog", kind=(Literal["dog"], "dog")), "`it.friend` was removed"),
        (Cat, Pet, "`it` was {"),
        (str, pydantic.HttpUrl, "was str and is now HttpUrl"),
        (Kind, enum.StrEnum("Kind", "CAT"), "no longer has Kind.DOG"),
    ],
)
def test_changed_field_is_found(former, now, error):
    schemas = (schema_of(row(hint, use_enum_values=True)) for hint in (former, now))
    assert error in difference(*schemas).conflict("", "").text


@pytest.mark.parametrize(("hint", "default"), [(Decimal, "1.50"), (pydantic.HttpUrl, pydantic.HttpUrl(URL))])
def test_added_field_keeps_its_class(hint, default):
    kind = evolved(added={"it": 2})(row(hint, default, validate_default=True))
    assert carried(kind(it=default), kind).it == hint(default)


@pytest.mark.parametrize("value", [date.min, UUID(int=1), Seat(), {1}])
def test_untyped_value_that_would_change_is_refused(value):
    kind = row(dict[str, Any])
    assert carried(kind(it={"a": [1, None], "b": float("nan")}), kind).it["a"] == [1, None]
    with pytest.raises(InvalidRequest, match=r"Row\.it` would arrive changed"):
        carried(kind(it={"a": value}), kind)


class Private(BaseModel):
    _token: str = ""


REFUSED = {
    "Private._token is a private attribute": row(list[Private]),
    "Row has extra='allow'": row(int, extra="allow"),
    "Row.it.*use_enum_values": row(Color | None, use_enum_values=True),
    "Row is a table": row(int, table=True),
    "Page is generic": Page,
    "Row refers to the unknown name 'Missing'": row("Missing"),
    "Row.it.*union": row(Seat | Folder),
    "union.*Seat.*kind: Literal": Seat | Folder,
    "union.*Kitten": Cat | create_model("Kitten", __base__=Cat),
    "union.*Puppy": Cat | evolved(added={"kind": 2})(create_model("Puppy", __base__=Dog)),
    "same encoding": Seat | dict[str, int],
    "Row.it.*HttpUrl.*keep one": row(pydantic.HttpUrl | str),
    "Row.it.*Path": row(list[Path]),
    "Row.it.*keys": row(dict[Seat, int]),
}


def shop(argument=int, result=int, state=int):
    class Shop(Replicated):
        rows: list[state]

        @command
        def put(self, value: argument) -> result: ...

    return Shop()


@pytest.mark.slow
@pytest.mark.parametrize("use", ["argument", "result", "state", "value"])
@pytest.mark.parametrize("error", REFUSED)
def test_unsupported_model_is_refused_at_the_start(error, use, tmp_path):
    def start(kind):
        objects = [Dict(kind) if use == "value" else shop(**{use: kind})]
        with Node(1, free_addresses(1), objects=objects, data_dir=tmp_path):
            pass

    with pytest.raises(ConfigurationError, match=error):
        start(REFUSED[error])


@pytest.mark.slow
@pytest.mark.parametrize(
    ("value", "error"),
    [
        ({"items": []}, "instance of `Page"),
        (Page[Seat].model_construct(items=[{"row": 1}]), "instance of `Seat`"),
        (create_model("Other", items=(list[Seat], []))(), "instance of `Page"),
        (Page[Seat].model_construct(), "no value for the field 'items'"),
        (Page[Seat](items=[Seat.model_construct(row="1")]), "got `str` in `Seat.row`"),
        (Page[Seat](items=[create_model("Sofa", __base__=Seat, width=(int, 2))()]), "without 'width'"),
        (Page[Seat].model_validate({"items": [], "more": 1}, extra="allow"), "extra field 'more'"),
    ],
)
def test_invalid_argument_is_refused(value, error):
    codec = codec_of(None, Objects([shop(argument=Page[Seat])]).signature)
    with pytest.raises(InvalidRequest, match=error):
        codec.encode(only_command(codec.entry_type)(value))


def test_unset_fields_survive_a_rename():
    new = evolved(renamed={"line": "row"})(create_model("Seat", line=(int, 5), tags=(list[str], [])))
    one, other = carried(Seat(), new), carried(Seat(row=0), new)
    assert (one.line, one.model_fields_set, other.model_fields_set) == (0, set(), {"line"})
    assert one.tags is not other.tags
    assert carried(one, Seat).model_fields_set == set()


def test_missing_field_is_not_computed():
    with pytest.raises(ValueError, match="missing required field `id`"):
        EntryCodec(Order).decode(msgspec.msgpack.encode({"cents": 1}))


@pytest.mark.slow
def test_swap_accepts_an_equal_model():
    seats = Dict(list[Seat])
    with Service(seats, settings=Settings(request_timeout_s=HANG_S)).testing():
        assert not seats.swap.wait("a", [Seat()], [])
        assert seats.swap.wait("a", None, [Seat()])
        assert not seats.swap.wait("a", [Seat(row=1)], [])
        assert seats.swap.wait("a", [Seat(row=0)], [Seat(row=2)])
        assert seats.get.wait("a") == [Seat(row=2)]


@pytest.mark.slow
def test_swap_notices_changes_that_eq_ignores():
    class Account(BaseModel):
        id: int
        cents: int = 0
        __hash__ = None

        def __eq__(self, other):
            return self.id == other.id

    accounts = Dict(dict[str, list[Account]])
    with Service(accounts, settings=Settings(request_timeout_s=HANG_S)).testing():
        accounts.put.wait("a", {"open": [Account(id=1, cents=5)], "closed": []})
        assert not accounts.swap.wait("a", {"open": [Account(id=1)], "closed": []}, None)
        assert accounts.swap.wait("a", {"closed": [], "open": [Account(id=1, cents=5)]}, None)
        accounts.machine.put.wait("a", msgspec.msgpack.encode("another type"))
        assert not accounts.swap.wait("a", {}, None)


@pytest.mark.slow
@pytest.mark.parametrize(("between", "result"), [(Seat(row=0), 2), (Seat(row=1), 1)])
def test_swap_compares_again_after_a_change(between, result):
    seats = Dict(dict[str, Seat])  # The leader cannot match items in another order, so the caller does.
    with Service(seats, settings=Settings(request_timeout_s=HANG_S)).testing():
        seats.put.wait("a", {"y": Seat(), "x": Seat()})
        get = seats.machine.get

        async def get_then_change(key):
            seats.machine.get = get
            item = await get(key)
            await seats.put(key, {"x": between, "y": Seat()})
            return item

        seats.machine.get = SimpleNamespace(using=lambda: get_then_change)
        assert seats.swap.wait("a", {"x": Seat(row=0), "y": Seat()}, {"x": Seat(row=2)}) == (result == 2)
        assert seats.get.wait("a")["x"] == Seat(row=result)


def test_unset_fields_do_not_count_in_comparisons():
    encode = Set(Seat)._values.encode
    assert encode(Seat()) == encode(Seat(row=0))
    _, digests = encode_with_digests([Seat(), Seat(row=0), Seat(row=1)], is_canonical=True)
    assert digests[0] == digests[1] != digests[2]


def test_models_are_encoded_in_steps():
    rows = {"a": [Seat(row=at) for at in range(3_000)], "b": []}
    replica = holder(rows=(dict[str, list[Seat]], rows))
    *steps, part = state_of(type(replica)).attributes["rows"].part("Shop", rows, sort_sets=False)
    assert len(steps) >= 2
    assert part == models.encode(("Shop", "rows", rows))


def test_exception_carries_a_model():
    raised = encode_exception(0, ValueError(Seat(row=2)))
    assert decode_exception(raised, frozenset(["tests"])).args == (Seat(row=2),)


@pytest.mark.parametrize(
    ("kind", "is_complete"),
    [
        (Seat, True),
        (row(int, Field(default_factory=lambda: CALLS.append(0) or 0)), False),
        (row(int, Field(default_factory=iter(range(1_000)).__next__)), False),
    ],
)
def test_restart_needs_no_replay_unless_a_model_uses_globals(kind, is_complete):
    replica = shop(state=kind)
    completeness = Completeness({"Shop": replica}, [type(replica), kind])
    kind.model_construct()
    assert completeness.holds() == is_complete


def test_cycle_is_restored():
    root = Folder()
    root.children.append(Folder(parent=root))
    restored, _ = restart(holder(root=(Folder, root)))
    assert restored.root.children[0].parent is restored.root


def test_earlier_rules_keep_the_digest_of_an_untyped_model():
    _, digests = encode_with_digests([[Seat()], object()])
    assert digests[0] == digests[1]


@pytest.mark.parametrize("rules", [3, 4])
def test_typed_model_is_compared_from_rules_4(rules, monkeypatch):
    objects, execution = Objects([Orders()]), Execution()
    execution.rules = rules
    monkeypatch.setitem(RUNNING, execution, None)
    assert objects.apply(only_command(objects.signature.command)(Order(cents=1))).cents == 100
    assert execution.has_omitted_result == (rules == 3)


@pytest.mark.parametrize(
    ("hint", "value"),
    [(Any, Box(Seat())), (row(Any), {"it": Seat()}), (Seat, create_model("Sofa", __base__=Seat)())],
)
def test_model_is_not_saved_as_another_class(hint, value):
    value = hint(**value) if isinstance(value, dict) else value
    with pytest.raises(SnapshotFailed, match=r"Shop\.rows.*(Seat|Sofa)"):
        restart(holder(rows=(list[hint], [value])))


def test_old_pydantic_is_refused(monkeypatch):
    monkeypatch.setattr(pydantic, "VERSION", "2.5.3")
    with pytest.raises(ConfigurationError, match=r"pydantic 2\.6 or newer"):
        Dict(row(int))


@pytest.mark.slow
def test_pydantic_is_not_imported():
    program = "import sys, totora.objects as o; o.Dict(list[int]); sys.exit('pydantic' in sys.modules)"
    assert subprocess.run([sys.executable, "-c", program], check=False).returncode == 0
