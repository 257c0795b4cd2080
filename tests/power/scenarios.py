"""What a cluster does while its power is cut. Cuts come from `Cuts.begin` on, and one comes at the end."""

import os
import random
from collections.abc import Callable
from pathlib import Path
from typing import Final

from tests.power.cluster import Cluster, Failure, address_of
from tests.power.cuts import Cuts
from tests.power.steps import Answer, Step
from tests.sqlite.machines import idle_reader

RESTARTS: Final = 5
PADDING_BYTES: Final = 600_000
"""With items of this size, every seventh write begins a checkpoint of SQLite."""


def _start(cluster: Cluster) -> None:
    cluster.start(*cluster.ids)
    cluster.write(5)


def _compact(cluster: Cluster, *ids: int) -> None:
    """Let these nodes take so many snapshots that they remove the beginning of their logs."""
    for _ in range(3):
        cluster.write(5, 50_000)
        for id in ids:
            cluster.totora("snapshot", "--id", id)


def _wait_for_step(cluster: Cluster, what: str, action: Callable[[Step], bool]) -> None:
    """Pass each step to `action`, until it returns True."""
    results: list[bool] = []
    cluster.steps.observers.append(lambda step: results.append(action(step)))
    cluster.wait_until(what, lambda: any(results))
    cluster.steps.observers.pop()


# -- three nodes


def first_start(cluster: Cluster, cuts: Cuts) -> None:
    cuts.begin()
    _start(cluster)


def writes(cluster: Cluster, cuts: Cuts) -> None:
    """The writes fill several segments of the log."""
    _start(cluster)
    cuts.begin()
    cluster.start_writer()
    cluster.write(20, 12_000)


def snapshots(cluster: Cluster, cuts: Cuts) -> None:
    _start(cluster)
    cuts.begin()
    cluster.start_writer()
    _compact(cluster, *cluster.ids)


def download(cluster: Cluster, cuts: Cuts) -> None:
    """A node has missed entries that the others have removed, so it installs a snapshot."""
    _start(cluster)
    cluster.kill(3)
    _compact(cluster, 1, 2)
    cuts.begin()
    cluster.start(3)
    _wait_for_step(cluster, "a download", lambda step: "incoming" in step.name)
    cluster.totora("status", "--check")
    cluster.write(3)


def clean_stop(cluster: Cluster, cuts: Cuts) -> None:
    """A machine in memory saves a checkpoint, and SQLite copies and removes its WAL."""
    _start(cluster)
    cluster.write(20)
    cuts.begin()
    cluster.stop(*cluster.ids)


def full_wal(cluster: Cluster, cuts: Cuts) -> None:
    """SQLite's WAL is copied several times, and reused."""
    _start(cluster)
    cuts.begin()
    cluster.write(38, padding_bytes=2_000_000)


def migration(cluster: Cluster, cuts: Cuts) -> None:
    """The nodes restart in turn with a release that has a migration. After a cut, all have that release."""
    _start(cluster)
    cluster.start_writer()
    cluster.env["POWER_RELEASE"] = "2"
    for id in cluster.ids:
        cluster.stop(id)
        if id == cluster.ids[-1]:
            cuts.begin()
        cluster.start(id)
        cluster.totora("status", "--check")
    cluster.write(20)


def new_members(cluster: Cluster, cuts: Cuts) -> None:
    def add() -> None:
        for id in 2, 3:
            cluster.totora("members", "add", id, address_of(id), "--if-needed")

    cluster.options = {1: ["--nodes", f"1={address_of(1)}"], 2: ["--join"], 3: ["--join"]}
    _start(cluster)
    # Once the cluster has grown, a restart with a list of one node is refused without --join.
    cluster.options[1].append("--join")
    _compact(cluster, 1)
    cuts.repeat = add
    cuts.begin()
    cluster.start_writer()
    add()


def rebuild(cluster: Cluster, cuts: Cuts) -> None:
    """Another program touches a database, so its node sets it aside, and builds a new one."""
    _start(cluster)
    cluster.totora("snapshot")
    cuts.begin()
    cluster.start_writer()
    os.utime(cluster.database(3))
    _wait_for_step(cluster, "a new database", lambda step: step.name.endswith(".complete"))
    cluster.write(5)


def _restart_nodes(cluster: Cluster, while_down: Callable[[int], None]) -> None:
    """Kill one node at a time just before one of its syncs, while the others continue."""

    def restart(step: Step) -> bool:
        if not step.begins_sync() or random.random() > 0.2:
            return False
        cluster.kill(step.id)
        while_down(step.id)
        cluster.start(step.id)
        return True

    cluster.start_writer(body_bytes=12_000)
    for _ in range(RESTARTS):
        _wait_for_step(cluster, "a sync", restart)
        cluster.write(3)


def single_cuts(cluster: Cluster, cuts: Cuts) -> None:
    _start(cluster)
    _restart_nodes(cluster, lambda id: cluster.disks[id].boot(cuts.image_of(id)))
    cuts.checked += RESTARTS


def kills(cluster: Cluster, cuts: Cuts) -> None:
    """A restarted node finds unsynced data in the page cache, and must not rely on it."""
    _start(cluster)
    cuts.begin()
    _restart_nodes(cluster, lambda _: None)


# -- one node, so that no other can make up for a loss


def commands(cluster: Cluster, cuts: Cuts) -> None:
    """The files of a command survive a cut directly after its success."""
    disk, data = cluster.disks[1], cluster.data(1)
    out = disk.path / "out"

    def check(folder: Path, *words: object) -> None:
        cluster.totora(*words)
        cluster.kill_all()
        image, before = disk.copy(), _files_in(folder)
        disk.boot(image)
        if lost := before.items() - _files_in(folder).items():
            raise Failure(f"a cut after totora {words[0]} has taken back {min(lost)[0]}")
        cuts.checked += 1

    check(out, "certs", "--dir", out / "certs", "--nodes", f"1={address_of(1)}")
    check(out, "certs", "--dir", out / "certs", "--renew")
    for words in 2 * [("export", "--sqlite", out / "plain.db"), ("backup", out / "backup")]:
        _start(cluster)
        check(out, *words, "--force")
    data.parent.rename(disk.path / "former")
    check(data, "restore", out / "backup", "--data", data, "--id", 1, "--write")
    _start(cluster)
    cluster.kill(1)
    disk.boot(
        disk.copy()
    )  # Otherwise the node's own unsynced pages would count as a loss of the next command.
    check(data, "recover", "--data", data, "--write")


def _files_in(folder: Path) -> dict[Path, bytes]:
    """Return the content of each file, except for those that a node creates again."""
    files = (each for each in folder.rglob("*") if each.name != "LOCK" and "reserve" not in each.name)
    return {each: each.read_bytes() for each in files if each.is_file()}


def _start_with_tables_in_file(cluster: Cluster) -> None:
    """Start twice, so that the file has pages that the WAL lacks."""
    _start(cluster)
    cluster.stop(1)
    _start(cluster)


def _fail_and_restart(cluster: Cluster, suffix: str, good_syncs: int = 0) -> None:
    """Let the disk fail at a sync of this file. The node must stop, and restarts with the same page cache."""

    def fail(step: Step) -> Answer | None:
        nonlocal good_syncs
        if step.begins_sync(suffix):
            if good_syncs == 0:
                cluster.disks[1].fail_to_write(step.name)
            good_syncs -= 1
        # The delay lets commits arrive during a checkpoint, as on a busy site.
        return Answer.DELAY if step.begins_sync("-wal") else None

    cluster.steps.observers.append(fail)
    cluster.start_writer(150, padding_bytes=PADDING_BYTES)
    if cluster.succeeds("the node whose sync fails", cluster.nodes.pop(1)) or good_syncs >= 0:
        raise Failure("the node has not reported a failed sync")
    cluster.steps.observers.remove(fail)
    cluster.kill_all()
    cluster.start(1)


def failed_log_sync(cluster: Cluster, _cuts: Cuts) -> None:
    _start(cluster)
    _fail_and_restart(cluster, ".log")
    cluster.write(10)


def failed_wal_sync(cluster: Cluster, cuts: Cuts) -> None:
    """If only the beginning of the WAL were on the disk, a cut would put its pages over newer ones in the file."""

    def cut(step: Step) -> bool:
        if is_copied := step.action == "sync" and step.name.endswith(".sqlite"):
            cuts.take("the first checkpoint")
        return is_copied

    _start_with_tables_in_file(cluster)
    _fail_and_restart(cluster, "-wal", good_syncs=2)
    cluster.start_writer(10, padding_bytes=PADDING_BYTES)
    _wait_for_step(cluster, "a checkpoint", cut)


def failed_database_sync(cluster: Cluster, _cuts: Cuts) -> None:
    """An idle reader keeps the index of the WAL alive, which says that the lost pages are in the file."""
    _start_with_tables_in_file(cluster)
    with idle_reader(cluster.database(1)):
        _fail_and_restart(cluster, ".sqlite")
        cluster.write(10, padding_bytes=PADDING_BYTES)
    cluster.stop(1)
