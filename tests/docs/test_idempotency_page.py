"""With both recipes for idempotency keys, a repeated write takes effect once, also under faults and after a snapshot."""

import sys
from collections import Counter
from types import ModuleType

import pytest

from tests.machinery.pages import block, guide
from totora import CommandFailed, KeyReused, NotAppended, OutcomeUnknown
from totora.sim import Cluster


def recipe(name, monkeypatch, page="idempotency"):
    monkeypatch.setitem(sys.modules, name, module := ModuleType(name))
    exec(compile(block(guide(page), "python", f"# {name}.py"), name, "exec"), vars(module))  # noqa: S102
    return module


def log_recipe(monkeypatch):
    def sender(cluster):
        audit = cluster.attach(module.Audit())
        return lambda key, value, timeout_s: audit.append.using(key=key, timeout_s=timeout_s).wait(value)

    module = recipe("audit_log", monkeypatch, "time-and-events")
    return module.Audit, sender, KeyReused


def machine_recipe(monkeypatch):
    def sender(cluster):
        return lambda key, sku, timeout_s: cluster.apply(module.Once(key, module.Add(sku)), within=timeout_s)

    module = recipe("keyed_stock", monkeypatch)
    return module.Stock, sender, CommandFailed


@pytest.mark.slow
@pytest.mark.parametrize("load", [log_recipe, machine_recipe])
def test_repeated_write_takes_effect_once(load, monkeypatch):
    def work():
        try:
            results.append(send(str(len(results)), "a", 0.05))
        except (NotAppended, OutcomeUnknown) as error:
            errors[type(error)] += 1

    machine, sender, refusal = load(monkeypatch)
    results, errors = [], Counter()
    with Cluster(3, machine=machine, seed=2) as cluster:
        send = sender(cluster.start())
        cluster.chaos(seconds=8, work=work)
        assert errors[OutcomeUnknown]
        results.append(send(str(len(results)), "a", 30))
        for id in cluster.ids:
            cluster.call(lambda node: node.snapshot(), at=id)
        cluster.kill(*cluster.ids).settle()
        assert [send(str(number), "a", 30) for number in range(len(results))] == results
        assert results == list(range(results[0], results[0] + len(results)))
        with pytest.raises(refusal):
            send("0", "another", 30)


def test_machine_drops_its_oldest_key_also_after_a_restore(monkeypatch):
    module = recipe("keyed_stock", monkeypatch)
    module.KEYS_MAX = 2
    first, second = module.Stock(), module.Stock()
    assert [first.apply(module.Once(key, module.Add("pear"))) for key in "zaz"] == [1, 2, 1]
    second.restore(iter(first.snapshot()))
    assert [second.apply(module.Once(key, module.Add("pear"))) for key in "baz"] == [3, 2, 4]
