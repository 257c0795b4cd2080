"""Which cluster a service uses, also during `testing()`."""

import os
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import pytest

from support.ports import free_addresses
from support.waiting import HANG_S
from tests.facade.service.shop import Seats, Shop
from totora import ConfigurationError, Node, Replicated, Service, Settings, command
from totora.environment import REPLACED_ARGUMENTS, ClusterConfig
from totora.types import format_address

pytestmark = pytest.mark.slow


@pytest.fixture
def configured(monkeypatch):
    """The seats of the node in TOTORA_NODES."""
    nodes, shop = f"1={format_address(free_addresses(1)[1])}", Shop()
    monkeypatch.setenv("TOTORA_NODES", nodes)
    with Node(1, nodes, objects=shop.service.objects, data_dir=":memory:"):
        yield shop.seats


@pytest.mark.parametrize(
    ("name", "value", "message"),
    [
        ("TOTORA_NODES", "", "no cluster is configured: set TOTORA_NODES"),
        ("TOTORA_NODES", "a:1", "TOTORA_NODES: 'a:1' is not id=host:port"),
        ("TOTORA_NODES", "1=0.0.0.0:{port}", "not a loopback address: set TOTORA_TLS_CERT"),
        ("TOTORA_TLS_CA", "ca.pem", "set all three"),
        ("TOTORA_INSECURE_PLAINTEXT", "maybe", "is 1 or 0"),
    ],
)
def test_first_call_reports_configuration(configured, monkeypatch, name, value, message):
    threads = set(threading.enumerate())
    with monkeypatch.context() as patch:
        patch.setenv(name, value.format(port=configured.caller.address[1]))
        service = Service(seats := Seats())
        with pytest.raises(ConfigurationError, match=message):
            seats.all.wait()
    assert "totora" not in [each.name for each in set(threading.enumerate()) - threads]
    with closing(service):
        assert seats.all.wait() == [], "the next call tries again"


def test_precedence():
    given = Service(Seats(), nodes="1=a:1", tls_key="key", insecure_plaintext=False).config
    environ = {"TOTORA_NODES": "1=b:1", "TOTORA_TLS_CA": "ca", "TOTORA_INSECURE_PLAINTEXT": "1"}
    assert given.completed(environ) == ClusterConfig(
        {1: ("a", 1)}, None, "key", "ca", insecure_plaintext=False
    )
    assert given.completed(environ | {"TOTORA_DEV_NODES": "1=c:1"}) == ClusterConfig({1: ("c", 1)})
    environ[REPLACED_ARGUMENTS] = repr(given)
    assert given.completed(environ) == ClusterConfig({1: ("b", 1)}, tls_ca="ca", insecure_plaintext=True)
    assert ClusterConfig({1: ("other", 1)}).completed(environ).nodes == {1: ("other", 1)}


@pytest.mark.parametrize("objects", [(), (Seats,), ([Seats()],)])
def test_wrong_objects(objects):
    with pytest.raises(ConfigurationError):
        Service(*objects)


def test_testing_avoids_configured_cluster(configured):
    shop, other = Shop(), Shop(nodes=os.environ["TOTORA_NODES"])
    with closing(shop.service), closing(other.service):
        shop.seats.take.wait("real")
        assert other.seats.all.wait() == ["real"]
        with shop.service.testing():
            shop.work("a")
            other.work("b")
            shop.check(2)
        for each in shop, other:
            with pytest.raises(ConfigurationError, match=r"testing\(\) has ended"):
                each.seats.take.wait("late")
        with closing(Service(seats := Seats(), nodes=os.environ["TOTORA_NODES"])):
            assert seats.all.wait() == configured.taken == ["real"]


@pytest.mark.parametrize("is_pool_older", [False, True])
@pytest.mark.parametrize("created", ["before", "within", "after"])
def test_thread_that_outlives_a_test_never_reaches_the_configured_cluster(configured, created, is_pool_older):
    def take_late(shop):
        assert has_ended.wait(HANG_S)
        with closing((shop := shop or Shop()).service):
            shop.seats.take.wait("late")

    has_ended, tested = threading.Event(), Shop()
    with ThreadPoolExecutor(1) as pool:
        if is_pool_older:
            pool.submit(int).result(HANG_S)
        with tested.service.testing():
            late = pool.submit(take_late, {"before": tested, "within": Shop(), "after": None}[created])
        has_ended.set()
        with pytest.raises(ConfigurationError, match="within the block"):
            late.result(HANG_S)
        with closing(Service(seats := Seats(), nodes=os.environ["TOTORA_NODES"])):
            assert pool.submit(seats.all.wait).result(HANG_S) == []
    assert configured.taken == []


def test_thread_that_outlives_a_test_cannot_name_the_configured_cluster(configured):
    def take_late():
        assert has_ended.wait(HANG_S)
        with closing(Service(seats := Seats(), nodes=os.environ["TOTORA_NODES"])):
            seats.take.wait("late")

    has_ended = threading.Event()
    with ThreadPoolExecutor(1) as pool:
        with Shop().service.testing():
            late = pool.submit(take_late)
        has_ended.set()
        with pytest.raises(ConfigurationError, match="within the block"):
            late.result(HANG_S)
    assert configured.taken == []


def test_each_test_starts_empty(caplog):
    shop = Shop()
    with shop.service.testing():
        former = shop.locks.lock("a").acquire.wait()
        shop.work("a")
    with shop.service.testing():
        with shop.locks.lock("a") as held:
            assert held.token == former.token
            former.release.wait()
            assert shop.locks.lock("a").holders.wait()
        shop.work("a")
        shop.check(1)
    assert "memory" not in caplog.text


def test_testing_skips_no_entries():
    settings = Settings(skip_entries=tuple(range(1, 9)), request_timeout_s=HANG_S)
    with Service(seats := Seats(), settings=settings).testing():
        assert seats.take.wait("A1") == 1


def test_blocks_do_not_nest(shop):
    with pytest.raises(ConfigurationError, match="active already"), shop.service.testing():
        pass
    assert shop.visits.add.wait() == 1


def test_node_of_test_reads_state():
    seats = Seats()

    class Desk(Replicated):
        sold: int

        @command
        def sell(self, seat: str) -> int:
            return seats.take.direct(seat)

        def next_deadline(self):
            return self.sold or None

    with Service(seats, desk := Desk()).testing():
        assert desk.sell.wait("A1") == 1
        assert seats.all.wait() == ["A1"]
