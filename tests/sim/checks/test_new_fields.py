"""A release adds a field with a default to a record. The state may have it at once, but not the result of an old command."""

import msgspec
import pytest

from tests.machinery.sources import loader
from totora.sim import Cluster, Divergence

pytestmark = pytest.mark.slow

PROGRAM = """
import dataclasses, typing
import msgspec, pydantic
{head}
    name: str
    {field}
class Jobs:
    def __init__(self):
        self.jobs = {{}}
    def apply(self, name: str) -> {returns}:
        self.jobs[name] = job = Job(name=name{argument})
        return {result}
    def query(self, _: None) -> int:
        return len(self.jobs)
"""
STRUCT, OMITTING = "class Job(msgspec.Struct):", "class Job(msgspec.Struct, omit_defaults=True):"
FIELD = "priority: int = 0"
RECORDS = {
    "struct": (STRUCT, FIELD),
    "struct with a list": (OMITTING, "priority: list[int] = []"),
    "dataclass": ("@dataclasses.dataclass\nclass Job:", FIELD),
    "dataclass with a list": (
        "@dataclasses.dataclass\nclass Job:",
        "priority: list[int] = dataclasses.field(default_factory=list)",
    ),
    "frozen dataclass with slots": ("@dataclasses.dataclass(frozen=True, slots=True)\nclass Job:", FIELD),
    "pydantic": ("class Job(pydantic.BaseModel):", FIELD),
    "named tuple": ("class Job(typing.NamedTuple):", FIELD),
}


@pytest.fixture
def upgrade(tmp_path, monkeypatch):
    load = loader(tmp_path, monkeypatch)

    def upgrade(head, field, argument="", *, is_result=False):
        returns, result = ("Job", "job") if is_result else ("None", "None")
        parts = {"head": head, "returns": returns, "result": result}
        release = load(PROGRAM.format(field="", argument="", **parts))
        with Cluster(3, machine=lambda: release.Jobs()) as cluster:  # noqa: PLW0108
            cluster.start().apply("a")
            release = load(PROGRAM.format(field=field, argument=argument, **parts))
            for id in cluster.ids:
                cluster.restart(id).apply(f"b{id}")
                cluster.settle().check()

    return upgrade


@pytest.mark.parametrize("name", RECORDS)
def test_new_field_of_the_state_is_accepted(upgrade, name):
    upgrade(*RECORDS[name])


@pytest.mark.parametrize("name", RECORDS)
def test_old_command_must_not_set_the_field(upgrade, name):
    head, field = RECORDS[name]
    with pytest.raises(Divergence, match=r"differ at \.jobs\['a'\].*only a new command or a new field"):
        upgrade(head, field, ", priority=[1]" if "list" in field else ", priority=1")


@pytest.mark.parametrize("name", ["struct", "dataclass", "pydantic"])
def test_new_field_of_a_result_is_reported_with_its_place_and_remedy(upgrade, name):
    with pytest.raises(
        Divergence, match=r"differ at result\.priority.*omit_defaults=True.*new command"
    ) as raised:
        upgrade(*RECORDS[name], is_result=True)
    assert "clock" not in str(raised.value)


def test_result_may_have_a_field_that_its_encoding_omits(upgrade):
    upgrade(OMITTING, FIELD, is_result=True)
    with pytest.raises(Divergence, match=r"result\.priority.*must keep the results of old commands"):
        upgrade(OMITTING, FIELD, ", priority=1", is_result=True)


RECEIPTS = """
import dataclasses, msgspec
from totora import evolved
class Pay(msgspec.Struct, tag=True): pass
@evolved(since=2)
class PayNoted(msgspec.Struct, tag=True): pass
@dataclasses.dataclass
class Receipt: number: int
class Noted(msgspec.Struct, tag=True, array_like=True): note: str
class Till:
    def apply(self, command: {commands}) -> {results}:
        return Receipt(1) if command == Pay() else Noted("a")
    def query(self, _: None) -> None:
        pass
"""


def test_advised_struct_can_be_returned_beside_a_dataclass(tmp_path, monkeypatch):
    load = loader(tmp_path, monkeypatch)
    release = load(RECEIPTS.format(commands="Pay", results="Receipt"))
    with Cluster(3, machine=lambda: release.Till()) as cluster:  # noqa: PLW0108
        cluster.start().apply(release.Pay())
        release = load(RECEIPTS.format(commands="Pay | PayNoted", results="Receipt | Noted"))
        for id in cluster.ids:
            cluster.restart(id).settle().check()
        cluster.advance(5)
        results = [cluster.apply(command) for command in (release.Pay(), release.PayNoted())]
    # A client decodes them like this.
    decoded = msgspec.msgpack.decode(
        msgspec.msgpack.encode(results), type=list[release.Receipt | release.Noted]
    )
    assert decoded == results == [release.Receipt(1), release.Noted("a")]
