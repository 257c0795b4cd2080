"""`check_upgrade` names the results that nodes cannot compare, and the place at which a snapshot has changed."""

import msgspec
import pytest

from support.waiting import HANG_S
from tests.machinery.sources import OneNode, loader
from totora import ConfigurationError, ReplayMismatch, check_upgrade
from totora.offline.result_changes import changed_snapshot, uncompared_results
from totora.state.apply.checksum_entries import ChecksumEntry, pack
from totora.state.machine.signature import signature_of

FIRST = """
import msgspec
class Job(msgspec.Struct, tag=True):
    name: str
    tries: int = 0
class Other(msgspec.Struct, tag=True):
    pass
class Jobs:
    def __init__(self):
        self.jobs = []
    def apply(self, name: str) -> Job | int:
        self.jobs.append(job := Job(name, 1))
        return job if name == "job" else len(self.jobs)
    def query(self, _: None) -> int:
        return len(self.jobs)
"""
SNAPSHOTS = """
    def snapshot(self):
        return [msgspec.json.encode(self.jobs)]
    def restore(self, parts):
        self.jobs = msgspec.json.decode(next(parts), type=list[Job])
"""
STORED = """
from totora import SqliteMachine
class Jobs(SqliteMachine):
    tables = "CREATE TABLE jobs (name)"
    def apply(self, name: str) -> dict[str, str]:
        return {"name": name}
    def query(self, _: None) -> int:
        return 0
"""
WITH_FIELD = FIRST.replace("tries: int = 0", "tries: int = 0\n    priority: int = 0")
WITH_MEMBER = FIRST.replace("Job | int", "Job | int | Other")
OMITTING = WITH_FIELD.replace("tag=True):\n    name", "tag=True, omit_defaults=True):\n    name")


@pytest.fixture
def load(tmp_path, monkeypatch):
    return loader(tmp_path, monkeypatch)


@pytest.fixture
def checker(load, tmp_path):
    """Writes data with a release, and returns a function that checks another release."""

    def checker(first):
        site = OneNode(tmp_path)
        with site.node(machine=load(first).Jobs()) as node:
            for name in "job", "count", "job":
                node.wait(node.apply, name, timeout_s=HANG_S)
        return lambda second: check_upgrade(site.data, machine=load(second).Jobs())

    return checker


@pytest.mark.slow
def test_replay_is_compared_as_far_as_the_types_allow(checker):
    check = checker(FIRST)
    report = check(WITH_MEMBER)
    assert (report.unchecked, report.warnings) == (None, ())

    report = check(WITH_FIELD)
    (warning,) = report.warnings
    assert "the new field Job.priority" in warning
    assert "let only a new command return the new data" in warning
    assert "cannot compare all of their results" in report.unchecked

    (warning,) = check(WITH_MEMBER.replace("else len(self.jobs)", "else Other()")).warnings
    assert "that release has no Other" in warning

    for second in WITH_MEMBER, WITH_FIELD:
        with pytest.raises(ReplayMismatch):
            check(second.replace("else len(self.jobs)", "else 7"))


@pytest.mark.slow
def test_new_field_in_a_snapshot_is_named_with_a_remedy_that_works(checker):
    check = checker(FIRST + SNAPSHOTS)
    with pytest.raises(ConfigurationError, match=r"in part 1, \$\[0\]\.priority is new.*omit_defaults=True"):
        check(WITH_FIELD + SNAPSHOTS)
    report = check(OMITTING + SNAPSHOTS)
    assert report.unchecked is None
    assert "the new field Job.priority" in report.warnings[0]


@pytest.mark.slow
def test_dictionary_of_a_stored_machine_is_named_only_after_an_edit(checker):
    check = checker(STORED)
    assert check(STORED).warnings == ()
    (warning,) = check(STORED.replace("return 0", "return 1")).warnings
    assert "returns a type such as dict" in warning


@pytest.mark.parametrize(
    ("second", "of_present", "of_0_19_0"),
    [
        (FIRST, None, None),
        (WITH_MEMBER, None, "upgrade totora first"),
        (WITH_FIELD, "field Job.priority", "field Job.priority"),
        (OMITTING, "field Job.priority", "field Job.priority"),
        (FIRST.replace("    tries", "    note: str = ''\n    tries"), "field Job.note", "field Job.note"),
        (WITH_FIELD.replace("priority: int = 0", "a: int = 0; b: str = ''"), "Job.a, Job.b", "Job.a, Job.b"),
        (
            FIRST.replace("Job | int", "Job | bytes"),
            "lacks a member that it had, and has bytes",
            "has changed",
        ),
    ],
)
def test_warning_names_the_change(load, second, of_present, of_0_19_0):
    former = signature_of(load(FIRST).Jobs)
    entry = ChecksumEntry(digests=b"a", result_types=pack(former.result_types))
    for members, expected in (
        ([each.fingerprint for each in former.result_members], of_present),
        ((), of_0_19_0),
    ):
        warnings = list(uncompared_results(signature_of(load(second).Jobs), members, entry, is_edited=True))
        assert [expected in each for each in warnings] == [True] * (expected is not None)


@pytest.mark.parametrize("encode", [msgspec.json.encode, msgspec.msgpack.encode])
@pytest.mark.parametrize(
    ("now", "place"),
    [
        ({"jobs": [{"a": 1, "b": 0}]}, "$.jobs[0].b is new"),
        ({"jobs": [{}]}, "$.jobs[0].a is missing"),
        ({"jobs": [{"a": 2}]}, "$.jobs[0].a has another value"),
        ({"jobs": []}, "$.jobs has 0 items instead of 1"),
    ],
)
def test_place_in_a_snapshot(encode, now, place):
    assert changed_snapshot([b"", encode({"jobs": [{"a": 1}]})], [b"", encode(now)]) == f"in part 2, {place}"


def test_snapshot_in_another_format_has_only_a_part_as_its_place():
    assert changed_snapshot([b"\xc1a"], [memoryview(b"\xc1a")]) is None
    assert changed_snapshot([b"\xc1a"], [b"\xc1b"]) == "in part 1"
    assert changed_snapshot([b"a"], [b"a", b"b"]) == "it has more parts"
