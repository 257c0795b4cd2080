"""A simulated service in which one node differs from the others."""

from tests.classes.upgrades.bookings import release
from tests.machinery import probe


def diverging(service, **settings):
    """Node 1 gets [9] instead of [8], and has not noticed yet."""
    service.deploy(release(), 2, 3, **settings).deploy(release(), 1, skew=1).settle().ask(2, "reserve", 8)
    return service


def quarantined(service, **settings):
    diverging(service, **settings).expect(lambda: service.status(1).quarantined, "node 1 is quarantined")
    return service


def snapshot(service, id):
    service.call(lambda node: node.snapshot(), at=id)
    return probe.raft(service.host(id).running).snapshot
