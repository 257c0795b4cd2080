"""Random commands, with an exception at every possible point, against plain dictionaries with deep copies."""

import copy
import random

import pytest

from tests.classes.transactions.bank import KEYS, STEPS, Bank, Failure, Model, started, state_of
from tests.machinery.marks import marked
from totora import InvalidRequest
from totora.classes.declaring.tables.store import stores_of
from totora.classes.store.containers import rows


@pytest.mark.parametrize("seed", marked(range(20), release_from=3))
def test_commands_take_effect_completely_or_not_at_all(seed, monkeypatch):
    monkeypatch.setattr(rows, "CHUNK_MAX", 4)
    rng, model = random.Random(seed), Model()
    bank, machine = started()
    for _ in range(30):
        steps = [
            (rng.choice(STEPS), f"{rng.randrange(KEYS):02}", rng.randrange(KEYS))
            for _ in range(rng.randrange(9))
        ]
        before = machine.checksums(), state_of(bank, machine)
        for fail_at in range(len(steps) + 2):
            with pytest.raises(Failure if fail_at <= len(steps) else InvalidRequest):
                machine.call(bank.run, steps, fail_at)
            assert all(all(stored) for _, stored in stores_of(bank)["accounts"].rows.spans())
            assert state_of(bank, machine) == before[1]
        assert machine.checksums() == before[0]

        model = copy.deepcopy(model)
        assert machine.call(bank.run, steps, -1) == model.run(steps)
        assert list(bank.accounts.items()) == sorted(model.accounts.items())
        assert list(bank.audit.seen) == sorted(model.noted)
        queue = bank.jobs.machine
        assert [(id, job.value[0]) for id, job in queue.jobs.items()] == list(enumerate(model.jobs, 1))
        assert len(queue.ready) == len(model.jobs) - model.delayed
        assert len(machine.objects.timers.dues) == model.timers + model.delayed
        assert Bank.changes.events(bank)[-2:] == model.events[-2:]
        if rng.random() < 0.5:
            assert machine.checksums() == machine.all_checksums()
        if rng.random() < 0.2:
            former, (bank, machine) = machine, started()
            machine.restore(former).index = former.index
