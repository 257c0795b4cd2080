"""Writes a log at random while the power fails."""

import random
from typing import Literal

from tests.raft.storage.model import Model, batch, check_integrity, check_summary, contents, open_log
from totora.raft.core.effects import HardState, Persist
from totora.sim.env.disk import Fate, MemoryDisk


class PowerFailure(Exception):
    """The simulated power failure. It is not an OSError, so no code handles it."""


def random_write(rng: random.Random, token: int, model: Model, commit_index: int) -> Persist:
    truncate_after = None
    last_index, last_term = model.last_index, model.last_term
    if rng.random() < 0.15 and last_index > commit_index:
        ends = [0, *(one.last_index for one in model.batches)]
        truncate_after = rng.choice([end for end in ends if commit_index <= end < last_index])
        last_index = truncate_after
        last_term += 1
    hard_state = HardState(max(last_term, model.hard_state.current_term) + 1, rng.choice([None, 1, 2]))
    batches = []
    for _ in range(rng.choice([0, 1, 1, 2, 5])):
        one = batch(last_index + 1, max(1, last_term), rng.choice([1, 1, 3]), rng.choice([0, 16, 700, 6_000]))
        batches.append(one)
        last_index = one.last_index
    return Persist(
        token, truncate_after, hard_state if rng.random() < 0.3 else None, tuple(batches), commit_index
    )


def live_through_power_failures(seed: int) -> None:
    """Write random groups, fail before a random operation, reopen the log and compare it with the model. Repeat this."""
    rng = random.Random(seed)
    disk = MemoryDisk()
    possible = [Model()]
    commit_index = 0
    fate: Fate | Literal["killed"] = "lost"
    for _ in range(6):
        names_only = rng.random() < 0.3
        countdown = rng.randrange(1, 12 if names_only else rng.choice([25, 120]))

        def fail(what: str, name: str, names_only: bool = names_only) -> None:
            nonlocal countdown
            if what in ("pread", "open", "list") or (names_only and what not in ("rename", "sync_dir")):
                return
            countdown -= 1
            if countdown == 0:
                raise PowerFailure

        disk.fault = fail if rng.random() < 0.9 else None
        try:
            log, recovered = open_log(disk, rng.randrange(1 << 30))
            found = contents(log, recovered)
            assert found in possible, (
                f"{found.last_index} is none of {[model.last_index for model in possible]}"
            )
            check_summary(recovered, found)
            assert recovered.commit_index <= min(commit_index, found.last_index), "a lower bound"
            assert all(extent.sealed for extent in log._segments.extents[:-1]), (
                "only the newest segment has no footer"
            )
            assert list(log.verify()) == []
            model = found
            possible = [model]
            for group_number in range(rng.choice([0, 1, 25, 25] if fate == "killed" else [1, 3, 25])):
                group = []
                for n in range(rng.choice([1, 1, 2, 4])):
                    write = random_write(rng, group_number * 10 + n, model, commit_index)
                    group.append(write)
                    possible += model.stages(write)
                    model = possible[-1]
                log.write(group)
                possible = [model]
                if rng.random() < 0.5:
                    ends = [end for end in (one.last_index for one in model.batches) if end >= commit_index]
                    commit_index = rng.choice(ends) if ends else commit_index
                while log.wants_reserve and rng.random() < 0.7:
                    log.reserve()
                    if not log.wants_reserve:
                        assert disk.names["reserve"].unsynced == [], (
                            "a full disk is known before it is needed"
                        )
            if rng.random() < 0.5:
                log.close()
        except PowerFailure:
            pass  # a group is written in order, so any first part of it may be on disk
        disk.fault = None
        # After a killed process, the kernel still has its unsynced data. A later power failure loses this data unless the
        # next start syncs it.
        fate = rng.choice(
            ["lost", "lost", "torn"] if fate == "killed" else ["lost", "kept", "torn", "killed"]
        )
        if fate == "killed":
            disk.process_died()
        else:
            disk.crash(rng, fate)
        check_integrity(disk)
    log, recovered = open_log(disk, 1)
    assert contents(log, recovered) in possible
