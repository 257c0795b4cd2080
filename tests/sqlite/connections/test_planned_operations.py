"""No planned operation fails a short transaction, apart from an upgrade."""

import pytest

from tests.machinery.marks import marked
from tests.sqlite.connections import planned
from tests.sqlite.connections.planned import HARMLESS, INTERRUPTING, failures_of

SITES = {
    "three nodes": {},
    "five nodes": {"size": 5},
    "writers in the nodes": {"in_nodes": True},
}


def name_of(operation):
    return operation.__name__


@pytest.mark.parametrize("seed", marked(range(3), slow_from=0, release_from=1))
@pytest.mark.parametrize("site", SITES)
@pytest.mark.parametrize("operation", HARMLESS, ids=name_of)
def test_planned_operation_fails_no_transaction(operation, site, seed):
    assert failures_of(operation, seed, **SITES[site]) == []


@pytest.mark.slow
@pytest.mark.parametrize("site", SITES)
@pytest.mark.parametrize("operation", INTERRUPTING, ids=name_of)
def test_upgrade_or_crash_fails_only_the_open_transaction(operation, site):
    errors = failures_of(operation, 0, **SITES[site])
    assert len(errors) <= 1
    assert all(error.startswith("database is locked") for error in errors)


@pytest.mark.slow
@pytest.mark.parametrize(
    "settings",
    [{"transport": "udp"}, {"election_min_s": 10, "election_max_s": 20}],
    ids=["udp", "long elections"],
)
@pytest.mark.parametrize("operation", [planned.stop_leader, planned.transfer_at_follower], ids=name_of)
def test_other_settings_fail_no_transaction(operation, settings):
    assert failures_of(operation, 0, **settings) == []
