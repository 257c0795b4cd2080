"""Tables in real processes with different hash seeds, and with the commands of an operator."""

import re
import signal
import sys

import pytest

from support.ports import free_addresses
from support.processes import Processes
from support.waiting import HANG_S, eventually_in_thread
from tests.classes.transactions import shop as program
from tests.classes.transactions.shop import WORDS, Product, Shop, objects
from tests.cli.shell import totora
from totora import Client, Events, Node, NodeStatus, Settings, Table, Transactional
from totora.types import format_address

pytestmark = pytest.mark.slow

SETTINGS = Settings(request_timeout_s=HANG_S)
PYTHONS = dict.fromkeys((1, 2, 3), sys.executable)


def test_only_a_real_difference_raises_an_alarm_and_is_repaired(tmp_path):
    nodes, (shop, labels) = free_addresses(3), objects()
    listed = ",".join(f"{id}={format_address(address)}" for id, address in nodes.items())

    def start(id, *variables):
        run = ["-m", "totora.cli", "run", "tests.classes.transactions.served:service", f"--nodes={listed}"]
        processes.start(
            id, ["env", *variables, PYTHONS[id], *run, f"--id={id}", f"--data={tmp_path / str(id)}"]
        )

    def wait_for(what, holds):
        def found():
            for id in nodes:
                processes.assert_running(id)
            statuses = client.wait(client.statuses, timeout_s=HANG_S)
            return (
                all(isinstance(each, NodeStatus) and holds(each) for each in statuses.values()) and statuses
            )

        return eventually_in_thread(what, found, every_s=0.2)

    def write_and_compare(prefix):
        """Each member compares its checksums of a checkpoint with those of the others."""
        for number in range(5):
            shop.add.wait(f"{prefix} {number}", {prefix, str(number)}, number)
        with pytest.raises(ValueError, match="negative"):
            shop.add.wait(f"{prefix} 0", {"failed"}, -1)
        shop.remove.wait(f"{prefix} 1")
        index = client.wait(client.read_index)
        statuses = wait_for("all have a checkpoint", lambda each: each.snapshot_index >= index)
        assert [each.diverged for each in statuses.values()] == [None] * 3

    with Processes(tmp_path) as processes, Client(nodes, objects=[shop, labels], settings=SETTINGS) as client:
        start(1, "PYTHONHASHSEED=1")
        start(2, "PYTHONHASHSEED=2")
        start(3, "PYTHONHASHSEED=3", "SHOP_ERROR=1")
        write_and_compare("first")
        assert processes.kill(2, signal.SIGTERM) == 0
        start(2, "PYTHONHASHSEED=4")  # It computes the checksums of all rows, and the others update theirs.
        write_and_compare("second")

        shop.restock.wait("first 0")
        statuses = wait_for("only node 3 is quarantined", lambda each: each.quarantined == (each.id == 3))
        named = set(re.findall(r"(?:Shop|labels)[\w.]*\w", statuses[3].diverged))
        assert named == {"Shop.products.stock", "Shop.restock"}
        assert totora("repair", "--nodes", listed, "--id", "3").code == 0
        wait_for("node 3 serves again", lambda each: not each.diverged)
        write_and_compare("third")
        with Client({3: nodes[3]}, objects=(own := objects()), settings=SETTINGS):
            assert own[0].page.wait()["first 0"].stock == 1


class Renamed(Transactional):
    articles: Table[str, Product]
    tags: set[str]
    added = Events(Product)
    add, remove, restock = Shop.add, Shop.remove, Shop.restock


def renamed():
    return [Renamed("Shop"), objects()[1]]


def test_backup_is_checked_shown_and_restored(tmp_path):
    nodes, backup, (shop, labels) = free_addresses(1), tmp_path / "backup", objects()
    address = format_address(nodes[1])
    with Node(1, nodes, objects=[shop, labels], data_dir=tmp_path / "old", settings=SETTINGS) as node:
        shop.add.wait("pear", set(), 3)
        node.wait(node.snapshot)
        shop.add.wait("apple", {"sour"}, 5)
        assert totora("backup", backup, "--nodes", f"1={address}").code == 0

    for data in (backup, tmp_path / "old"):
        (shown,) = totora(
            "state", "--data", data, "--objects", f"{program.__name__}:objects", "--json"
        ).objects
        products = shown["objects"]["Shop"]["products"]
        assert [(name, each["stock"]) for name, each in products.items()] == [("apple", 5), ("pear", 3)]
    text = totora("state", "--data", backup, "--objects", f"{program.__name__}:objects").out
    assert all(word in text for word in ("apple", "pear", "sour"))

    check = "check-upgrade", "--data", backup, "--objects"
    assert totora(*check, f"{program.__name__}:objects").code == 0
    refused = totora(*check, f"{__name__}:renamed")
    assert refused.code == 1
    assert "products" in refused.err

    assert (
        totora(
            "restore", backup, "--data", tmp_path / "new", "--id", "1", "--address", address, "--write"
        ).code
        == 0
    )
    shop, labels = objects()
    with Node(1, nodes, objects=[shop, labels], data_dir=tmp_path / "new", settings=SETTINGS):
        shop.restock.wait("pear")
        assert shop.page.wait() == {"apple": Product(5, {"sour", *WORDS}), "pear": Product(4, set(WORDS))}
        with labels.take.wait() as task:
            assert task.value == Product(3, set(WORDS))
