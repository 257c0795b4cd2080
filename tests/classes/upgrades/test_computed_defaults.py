"""No reader gets a value without a field whose default it computes: it would fail, or invent another value at each read."""

from dataclasses import field, make_dataclass
from itertools import count, product

import msgspec
import pydantic
import pytest

from tests.classes.upgrades.callers import Cluster
from tests.classes.upgrades.places import PLACES
from totora import InvalidRequest, VersionTooNew, evolved
from totora.schema.compatibility import SchemaComparison, Use
from totora.schema.decoding import decoder_of
from totora.schema.fitting import Fitting, Unfit
from totora.schema.matching import Matching, Mismatch, Purpose
from totora.schema.models import encode
from totora.schema.schema_reader import schema_of

pytestmark = pytest.mark.release


def struct(**options):
    return msgspec.field, lambda fields: msgspec.defstruct("Row", fields, **options)


KINDS = {
    "dataclass": (field, lambda fields: make_dataclass("Row", fields)),
    "struct": struct(),
    "positional struct": struct(array_like=True),
    "struct that omits defaults": struct(omit_defaults=True),
    "model": (
        pydantic.Field,
        lambda fields: pydantic.create_model("Row", **{each[0]: each[1:] for each in fields}),
    ),
}


@pytest.mark.parametrize("kind", KINDS)
def test_value_is_refused_exactly_if_the_reader_would_compute_a_field(kind):
    declare, create = KINDS[kind]

    def record(**default):
        return create([("stamp", int, declare(**default))])

    reader = record(default_factory=count(100).__next__)
    lacking = [create([]), evolved(removed={"stamp": 2})(create([]))]
    if kind in ("dataclass", "struct"):
        lacking.append(record(default=msgspec.UNSET))
    complete = [reader, record(default=7), record(default_factory=count().__next__)]
    for writer, (hint_in, value_in) in product(lacking + complete, PLACES.values()):
        schemas = [schema_of(hint_in(each)) for each in (writer, reader)]
        data = encode(value_in(value := writer()))
        for convert in Fitting(*schemas), *(Matching(*schemas, each) for each in Purpose):
            if writer in lacking:
                with pytest.raises((Unfit, Mismatch)):
                    convert(data)
            else:
                assert decoder_of(hint_in(reader))(convert(data)) == value_in(reader(stamp=value.stamp))
        is_omitted = len(msgspec.msgpack.decode(encode(value))) == 0
        assert bool(SchemaComparison(*schemas, Use.DECODED).conflicts) == is_omitted


PROGRAM = """
import dataclasses, itertools, msgspec, pydantic
from totora import Events, Table, Transactional, command, evolved, query
from totora.objects import Queue

{}
    id: int = 0
    {}

jobs = Queue(Order, "jobs")

class Shop(Transactional):
    rows: Table[int, Order]
    nested: dict[int, list[Order]]
    sold = Events(Order)

    @command
    def do(self, code: str) -> None:
        exec(code)

    @command
    def make(self) -> Order:
        return Order()

    @query
    def count(self, order: Order | None = None) -> int:
        return len(self.rows) + len(self.nested)

def objects():
    return [Shop(), Queue(Order, "jobs")]

Shop.Order = Order
"""

STYLES = {
    "dataclasses.field": "@dataclasses.dataclass\nclass Order:",
    "msgspec.field": "class Order(msgspec.Struct):",
    "pydantic.Field": "class Order(pydantic.BaseModel):",
}

WRITES = (
    "self.rows[1] = Order()",
    "self.nested[1] = [Order()]",
    "self.sold.emit(Order())",
    "jobs.put.direct(Order())",
)


@pytest.mark.parametrize("style", STYLES)
def test_previous_release_gets_no_value_without_a_field_that_is_being_removed(style):
    old = PROGRAM.format(STYLES[style], f"stamp: int = {style}(default_factory=itertools.count().__next__)")
    new = PROGRAM.format("@evolved(removed={'stamp': 2})\n" + STYLES[style], "")
    cluster = Cluster()

    async def main(world):
        await cluster.deploy(old, 1, 2, 3)
        await cluster.lead(1)
        await cluster.objects[1][0].do("")
        await cluster.deploy(new, 3)
        await cluster.lead(3)
        (old_shop, old_jobs), (shop, jobs) = cluster.objects[1], cluster.objects[3]
        for write in WRITES:
            with pytest.raises(VersionTooNew, match="stamp"):
                await shop.do(write)
        assert await old_shop.count() == 0

        with pytest.raises(InvalidRequest, match="stamp"):
            await jobs.put(shop.Order(id=1))
        await old_jobs.put(old_shop.Order(id=2))
        async with await old_jobs.take(timeout_s=5) as job:
            assert job.value.id == 2

        await cluster.deploy(new, 2, 1)
        await world.sleep(15)
        for write in WRITES:
            await shop.do(write)
        caller, _ = await cluster.client(old)
        with pytest.raises(InvalidRequest, match=r"Order\.stamp"):
            await caller.make()
        await cluster.clients[0].stop()

    cluster.world.run(main)
