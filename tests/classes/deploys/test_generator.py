"""The generator, the model, the shrinker and the search of the generated deploys."""

import gc
import weakref
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from functools import partial
from itertools import count

import pytest

from tests.classes.deploys import __main__ as command_line
from tests.classes.deploys import hosts, manual, source
from tests.classes.deploys.deploy import run
from tests.classes.deploys.edits import EDITS, Edit
from tests.classes.deploys.model import Failure, Model, compare_indexes
from tests.classes.deploys.plans import Plan, Release, Step, generate, generate_additive
from tests.classes.deploys.search import Outcome, search, until
from tests.classes.deploys.shrink import shrink
from totora.classes.effects.hidden_fields import HiddenFields
from totora.sim import World


def plan_of(first, second, steps=()):
    edits = tuple(Edit(kind, seed) for seed, kind in enumerate(first))
    return Plan(0, (Release(None, edits), Release(0, tuple(second))), tuple(steps), size=1)


def test_seed_determines_the_plan():
    assert generate(7) == generate(7) != generate(8)


@pytest.mark.slow
def test_seeds_use_every_edit_and_step():
    plans = [generate(seed) for seed in range(200)]
    programs = [each for plan in plans for each in plan.programs()]
    additive = [each for seed in range(50) for each in generate_additive(seed).programs()]
    assert {change.kind for each in programs + additive for change in each.changes} >= EDITS.keys()
    actions = "call restart kill lag replace crash restore lead snapshot wait finalize"
    assert {step.action for plan in plans for step in plan.steps} == set(actions.split())
    allowed = [manual.allows(each) for each in programs if each.parent]
    assert 0.5 < sum(allowed) / len(allowed) < 0.9


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(6))
def test_generated_code_represents_generated_values(seed):
    with source.loader() as load:
        for program in filter(manual.allows, generate(seed).programs()):
            process, row = load(program), program.value(program.slot("rows"), seed)
            assert process.plain(process.built(row)).items() >= row.items()


@pytest.mark.parametrize("kind", ["remove field", "remove member", "narrow"])
@pytest.mark.parametrize("mark", ["right", "missing", "stale"])
def test_removing_and_narrowing_need_a_new_version(kind, mark):
    _, program = plan_of(["use enum", "widen", "add command"], [Edit(kind, 9, mark)]).programs()
    assert manual.allows(program) == (program.version == 3) == (mark == "right")


@pytest.mark.parametrize(
    ("rows", "kind"),
    [
        ({}, "value lost"),
        ({1: {"": "Row", "number": 2}}, "value changed"),
        ({1: {"": "Row", "number": False}}, "value changed"),
        ({1: {"": "Row", "number": 0}, 2: {"": "Row", "number": 0}}, "value appeared"),
    ],
)
def test_model_reports_a_difference(rows, kind):
    programs = plan_of([], []).programs()
    model, row = Model(programs), {"": "Row", "number": 0}
    model.write(programs[0], ("rows", 1), row)
    model.compare(programs[0], {"rows": {1: row}}, "a node")
    with pytest.raises(Failure, match=kind):
        model.compare(programs[0], {"rows": rows}, "a node")


def test_model_keeps_a_field_that_a_writer_lacks():
    old, new = programs = plan_of([], [Edit("add field", 9)]).programs()
    model, row = Model(programs), {"": "Row", "number": 1}
    model.write(new, ("rows", 1), row | {"field_9": "paid"})
    model.write(old, ("rows", 1), row)
    model.compare(old, {"rows": {1: row}}, "a node")
    with pytest.raises(Failure, match="value changed"):
        model.compare(new, {"rows": {1: row | {"field_9": new.slot("field_9").default}}}, "a node")


def test_index_is_compared_with_a_scan():
    values = {"rows": {"1": {"number": 5}}}
    compare_indexes({"values": values, "indexes": {"number": [1, [[1, [1]]]]}}, "a node")
    with pytest.raises(Failure, match="index differs"):
        compare_indexes({"values": values, "indexes": {"number": [1, [[1, []]]]}}, "a node")


STEPS = Step("call", seed=1), Step("restart", release=1)


@pytest.mark.slow
def test_run_repeats_exactly():
    plan = plan_of([], [Edit("add field", 9)], STEPS)
    first, second = run(plan), run(plan)
    assert first.failure is None
    assert first.lines == second.lines
    assert +first.counts == {"deploys": 1, "starts": 1, "calls": 1}


@pytest.mark.slow
def test_run_leaves_no_cluster_in_memory(monkeypatch):
    worlds = []

    def new_world(*arguments, **options):
        world = World(*arguments, **options)
        worlds.append(weakref.ref(world))
        return world

    monkeypatch.setattr(hosts, "World", new_world)
    assert run(plan_of(["use saving"], [Edit("add field", 9)], STEPS)).failure is None
    gc.collect()
    assert [each() for each in worlds] == [None]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("statement", "kind"), [("return self.last", "value lost"), ("raise KeyError", "allowed call refused")]
)
def test_run_fails_if_a_write_is_dropped_or_refused(statement, kind, monkeypatch):
    monkeypatch.setattr(source, "SHARED", source.SHARED.replace("rows = getattr(self, name)", statement))
    assert run(plan_of([], [], STEPS)).failure.kind == kind


@pytest.mark.slow
def test_run_fails_if_a_rebuilt_item_loses_a_field(monkeypatch):
    calls = [Step("call", seed=seed) for seed in range(1, 29)]
    steps = STEPS[1], *calls[:20], Step("restart", release=0), *calls[20:], STEPS[1]
    plan = plan_of(["use lists"], [Edit("add field", 9, "missing")], steps)
    report = run(plan)
    assert report.failure is None
    assert "could reset" in report.text()
    monkeypatch.setattr(HiddenFields, "_require_kept_items", lambda self: None)
    assert run(plan).failure.kind == "value changed"


@pytest.mark.slow
def test_refusal_is_a_failure_only_if_the_manual_allows_the_release(monkeypatch):
    plan = plan_of(["use saving", "add field"], [Edit("change type", 9)], STEPS[1:])
    report = run(plan)
    assert (report.failure, report.counts["refused releases"]) == (None, 1)
    monkeypatch.setattr(manual, "allows", lambda program: True)
    assert run(plan).failure.kind == "allowed release refused"


@pytest.mark.slow
def test_shrinker_keeps_only_what_a_failure_needs():
    def fails(plan):
        programs = plan.programs()
        killed = [programs[each.release] for each in plan.steps if each.action == "kill" and each.release]
        return any(change.kind == "remove member" for each in killed for change in each.changes)

    plan = shrink(
        next(each for each in map(generate, range(1000)) if len(each.releases) > 3 and fails(each)), fails
    )
    assert [[edit.kind for edit in each.edits] for each in plan.releases] == [["use enum"], ["remove member"]]
    assert [replace(each, host=0) for each in plan.steps] == [Step("kill", release=1)]
    assert "-    member_c" in str(plan)


def test_search_without_an_end_stops_at_its_time_limit():
    seconds = count()
    with ThreadPoolExecutor(2) as pool:
        seeds = until(4, command_line.seed_range("7:"), clock=seconds.__next__)
        outcomes = list(search(partial(pool.submit, Outcome), seeds, jobs=2))
    assert sorted(each.seed for each in outcomes) == [7, 8, 9]


def test_search_goes_on_after_a_crash_and_says_how_to_repeat_it(capsys):
    def outcome_of(seed):
        if seed == 1:
            raise LookupError
        return Outcome(seed)

    with ThreadPoolExecutor(1) as pool:
        outcomes = search(partial(pool.submit, outcome_of), range(3), jobs=1)
        has_failed = command_line.summarize(outcomes, "deploys --additive")
    output = capsys.readouterr().out
    assert has_failed
    assert "deploys --additive --seed 1 --shrink" in output
    assert "1 of 3 runs failed" in output
