"""Tests of a replicated dictionary under all faults. It is linearizable, keys expire in time, and watchers miss no change."""

import pytest

from tests.machinery.marks import marked
from tests.machinery.sizes import sized
from totora.classes.ready_made.dictionary import Item
from totora.objects import Versioned
from totora.sim.classes.dictionary import Call, DictWorkload, Revisions, fits
from totora.sim.simulation import Plan, Simulation

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("seed", marked(range(3), release_from=2))
def test_dictionary_guarantees_hold_under_faults(seed: int) -> None:
    simulation = Simulation(
        Plan(seed=seed, workload="dict", seconds=sized(small=20, large=60), rate_per_s=10)
    )
    report = simulation.run()
    assert report.violation is None


def test_check_accepts_key_that_was_only_read() -> None:
    simulation = Simulation(Plan(seed=0, workload="dict", seconds=1, size=1, faults=()))
    simulation.run()
    revisions = Revisions([])
    assert fits(Call("get", "a", None, None, 0, 0, 0, 0, "ok", None), revisions)
    assert isinstance(simulation.workload, DictWorkload)
    simulation.workload._check_ends(revisions)


def test_keys_expire_and_are_watched() -> None:
    """Without faults, because they may leave a cluster unavailable for most of a run."""
    simulation = Simulation(Plan(seed=0, workload="dict", seconds=10, rate_per_s=15, size=1, faults=()))
    report = simulation.run()
    assert report.violation is None
    assert report.operations["ok"] > 50
    assert isinstance(simulation.workload, DictWorkload)
    assert simulation.workload.ends_ns, "some keys ended by themselves"
    assert all(simulation.workload.watched.values()), "somebody saw changes"


CHANGES = [
    Item("a", b"1", 1),
    Item("b", b"2", 2),
    Item("a", b"3", 3),
    Item("a", b"", 4, is_gone=True),
    Item("a", b"5", 5),
]


@pytest.mark.parametrize(
    ("call", "known", "applied", "result", "is_right"),
    [
        (("get", None, None), 0, 5, None, True),
        (("get", None, None), 1, 3, None, False),
        (("get", None, None), 3, 5, Versioned("3", 3), True),
        (("get", None, None), 4, 5, Versioned("3", 3), False),
        (("get", None, None), 0, 1, Versioned("3", 3), False),
        (("put", "3", None), 2, 3, 3, True),
        (("put", "3", None), 3, 5, 3, False),
        (("put", "4", None), 0, 5, 3, False),
        (("put_if", "3", 1), 0, 5, 3, True),
        (("put_if", "3", 0), 0, 5, 3, False),
        (("put_if", "9", 1), 1, 2, None, False),
        (("put_if", "9", 1), 1, 3, None, True),
        (("swap", "3", "1"), 0, 5, True, True),
        (("swap", "3", "2"), 0, 5, True, False),
        (("swap", None, "3"), 0, 5, True, True),
        (("swap", None, "1"), 0, 5, True, False),
        (("swap", "9", "1"), 1, 2, False, False),
        (("swap", "9", "1"), 0, 2, False, True),
        (("swap", None, None), 1, 3, True, False),
        (("swap", None, None), 1, 4, True, True),
        (("delete", None, None), 3, 4, True, True),
        (("delete", None, None), 4, 5, True, False),
        (("delete", None, None), 3, 3, False, False),
        (("delete", None, None), 4, 5, False, True),
    ],
)
def test_result_must_match_revision_in_call_window(
    call: tuple[str, str | None, object], known: int, applied: int, result: object, is_right: bool
) -> None:
    kind, value, expected = call
    asked = Call(kind, "a", value, expected, 0, 0, known, applied, "ok", result)  # type: ignore[arg-type]
    assert fits(asked, Revisions(CHANGES)) is is_right
