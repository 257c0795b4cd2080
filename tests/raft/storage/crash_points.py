"""Crashes a fixed sequence of writes before a given disk operation."""

import random
from collections.abc import Callable
from typing import Final

from tests.machinery.sizes import sized
from tests.raft.storage.crashing import CRASHES, Crash, crashes_before, end
from tests.raft.storage.model import Model, batch, check_integrity, check_summary, contents, open_log
from totora.raft.core.effects import HardState, Persist
from totora.sim.env.disk import MemoryDisk

SEGMENT_BYTES: Final = 16 << 10


class Script:
    """A sequence of writes with full segments, truncations within one and across several segments, and restarts.

    possible: the states that the log may have after a crash at this moment. The last one is the state without any loss.
    """

    def __init__(self, disk: MemoryDisk) -> None:
        self._disk = disk
        self._token = 0
        self.possible = [Model()]

    def write(self, log_write: Callable[[list[Persist]], None], *writes: Persist) -> None:
        model = self.possible[-1]
        for write in writes:
            stages = model.stages(write)
            self.possible += stages
            model = stages[-1]
        log_write(list(writes))
        self.possible = [model]

    def persist(
        self,
        *sizes: int,
        term: int = 1,
        truncate_after: int | None = None,
        hard_state: HardState | None = None,
    ) -> Persist:
        self._token += 1
        last_index = self.possible[-1].last_index if truncate_after is None else truncate_after
        batches = tuple(batch(last_index + 1 + n, term, size=size) for n, size in enumerate(sizes))
        return Persist(self._token, truncate_after, hard_state, batches, 0)

    def run(self) -> None:
        for _ in range(2):
            log, recovered = open_log(self._disk, 1, SEGMENT_BYTES)
            found = contents(log, recovered)
            assert found in self.possible
            self.possible = [found]
            term = found.hard_state.current_term + 1
            self.write(log.write, self.persist(hard_state=HardState(term, 1)))
            for _ in range(6):
                self.write(log.write, self.persist(5_000, 10, term=term))
                log.reserve()
            last = self.possible[-1].last_index
            self.write(log.write, self.persist(20, term=term + 1, truncate_after=last - 1))
            self.write(log.write, self.persist(20, term=term + 2, truncate_after=last - 9))
            self.write(log.write, self.persist(6_000, 6_000, term=term + 2))
            while log.wants_reserve:
                log.reserve()
            self.write(log.write, self.persist(6_000, 6_000, 30_000, term=term + 2))
            last = self.possible[-1].last_index
            self.write(
                log.write,
                self.persist(hard_state=HardState(term + 3, 2)),
                self.persist(100, 200, term=term + 3, truncate_after=last - 7),
            )
            log.close()


def crash_before(number: int, crash: Crash, seed: int = 0) -> bool:
    """Run the sequence, crash before operation `number`, then restart and continue.

    Return False if the sequence has no such operation.
    """
    disk = MemoryDisk()
    script = Script(disk)
    if not crashes_before(number, disk, script.run, frozenset(("pread",))):
        return False
    rng = random.Random(seed)
    end(disk, crash, rng)
    if number // len(CRASHES) % sized(small=4, large=1) == 0:
        check_integrity(disk)
    log, recovered = open_log(disk, 2, SEGMENT_BYTES)
    found = contents(log, recovered)
    assert found in script.possible, f"{found.last_index} is not what was written before {crash}"
    check_summary(recovered, found)
    script.possible = [found]
    # The log has the same content after another restart, and new writes are durable.
    for sizes in ((), (10, 20), (6_000, 6_000, 6_000)):
        if sizes:
            script.write(log.write, script.persist(*sizes, term=found.last_term + 1))
        disk.crash(rng, "lost")
        log, recovered = open_log(disk, 3, SEGMENT_BYTES)
        assert contents(log, recovered) == script.possible[-1], "what a log was opened with is durable"
        check_summary(recovered, script.possible[-1])
    return True
