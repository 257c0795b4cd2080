"""A state with wide values is restored like the same state with ordinary values, or its snapshot fails."""

from collections import Counter

import pytest

from tests.classes.generated import Values, described, program
from tests.machinery.sizes import sized
from totora import ConfigurationError, SnapshotFailed
from totora.machines import Objects

pytestmark = pytest.mark.slow


def restored(value, writer, readers):
    """What each reader makes of a snapshot, and whether it has losses. None: the snapshot fails."""
    writer.objects["Shop"].value = value
    try:
        capture = writer.capture()
        parts = list(capture.parts())
        capture.verify_all(parts)
    except SnapshotFailed:
        return None
    states = []
    for reader in readers:
        reader.restore(iter(parts))
        states.append(described(reader.objects["Shop"].value, {}))
    return states, bool(capture.losses)


def outcomes(seed):
    """Compare several states of one random program, as it and its next release restore them."""
    try:
        replica, make = program(seed)
        machines = [Objects([replica]), Objects([program(seed, is_edited=True)[0]])]
    except ConfigurationError, TypeError:
        return ["unsupported type"]
    found = []
    for number in range(8 * seed, 8 * seed + 8):
        try:
            ordinary, wide = (make(Values(number, is_wide)) for is_wide in (False, True))
        except TypeError:  # A key of the wrong type has no hash.
            continue
        if ascii(ordinary) == ascii(wide):
            continue
        expected, actual = (restored(value, machines[0], machines) for value in (ordinary, wide))
        assert actual in (expected, None), f"seed {seed}, state {number}"
        found.append("invalid" if expected is None else "refused" if actual is None else "restored")
    return found


def test_wide_values_change_nothing_else():
    counts = Counter(each for seed in range(sized(small=30, large=120)) for each in outcomes(seed))
    assert counts["restored"] > 0.75 * counts.total(), counts
