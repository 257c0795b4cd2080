"""`Cuts`: collects what a power cut would leave at different steps of a scenario, and starts a cluster from each.

No sync returns while the images are copied. So they are from one moment as far as the nodes can know, and every write
that has been acknowledged by the end of the copy must be in them.
"""

import random
import re
from collections import Counter
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import NamedTuple

from tests.power.cluster import Cluster, Failure
from tests.power.steps import Step


class Cut(NamedTuple):
    """The disks at one moment, and the writes that they must have. The cuts with the lowest ranks are kept."""

    rank: float
    moment: str
    images: dict[int, Path]
    acknowledged: set[str]


class Cuts:
    """A random sample of at most `count` cuts of all nodes.

    shares: as for `Disk.tear`. Without any, the cuts are not torn.
    repeat: the operator's commands that a cut may have interrupted, if the scenario has any. They need all nodes.
    starts_all: whether all nodes start before the writes are checked, instead of a majority.
    checked: the number of cuts that the cluster has survived.
    """

    def __init__(self, cluster: Cluster, count: int, shares: Sequence[float]) -> None:
        self.repeat: Callable[[], None] | None = None
        self.starts_all = False
        self.checked = 0
        self._cluster, self._count, self._shares = cluster, count, shares
        self._kept: list[Cut] = []
        self._seen = Counter[str]()

    def close(self) -> None:
        while self._kept:
            self._drop_last()

    def begin(self) -> None:
        """Let each step from now on be a candidate for a cut. A single cut is reserved for the end."""
        if self._count > 1:
            self._cluster.steps.observers.append(self._observe)

    def _observe(self, step: Step) -> None:
        if step.begins_sync() and not self._shares:
            return  # Unless it is torn, the disk is still as it was after the last step.
        kind = f"{step.action} {re.sub('[0-9]+', 'N', step.name)}"
        self._seen[kind] += 1
        # Rare kinds of steps get low ranks, or nearly all cuts would come at syncs of the log.
        self.take(f"{step.action} of /{step.name} at node {step.id}", random.random() * self._seen[kind])

    def take(self, moment: str, rank: float = 0) -> None:
        """Add a cut of this moment to the sample, if its rank is low enough."""
        if len(self._kept) == self._count:
            if rank >= self._kept[-1].rank:
                return
            self._drop_last()
        images = {id: self.image_of(id) for id in self._cluster.ids}
        self._kept.append(Cut(rank, moment, images, self._cluster.acknowledged()))
        self._kept.sort(key=lambda cut: cut.rank)

    def image_of(self, id: int) -> Path:
        """Return what a power cut would leave of one node's disk now."""
        disk = self._cluster.disks[id]
        if self._shares:
            disk.tear(self._shares)
        return disk.copy()

    def _drop_last(self) -> None:
        for image in self._kept.pop().images.values():
            image.unlink()

    def check(self) -> None:
        """End the scenario, and start the cluster from each cut. Raises Failure at the first that breaks a promise."""
        self._cluster.steps.observers.clear()
        while self._kept:
            cut = self._kept.pop()
            try:
                self._start_from(cut)
            except Failure as failure:
                raise Failure(f"after a cut at {cut.moment}: {failure}") from failure
            self.checked += 1

    def _start_from(self, cut: Cut) -> None:
        cluster = self._cluster
        cluster.kill_all()
        for id, image in cut.images.items():
            cluster.disks[id].boot(image)
        # Any majority must have all writes, so the other node starts late. But a cluster needs all nodes to form.
        needs_all = self.starts_all or self.repeat is not None or not cut.acknowledged
        late = [] if needs_all else random.sample(cluster.ids, len(cluster.ids) // 2)
        cluster.start(*(id for id in cluster.ids if id not in late))
        cluster.require_writes(cut.acknowledged)
        cluster.start(*late)
        if self.repeat is not None:
            self.repeat()
        cluster.require_agreement()
