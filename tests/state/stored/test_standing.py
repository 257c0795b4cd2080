"""The three tables of `standing`, for every combination of their facts. Each assertion is a promise of the design."""

import inspect
from itertools import product
from types import SimpleNamespace

from totora.state.stored.standing import backup_answer, next_step, repair_cause


def combinations(table):
    """Yield each combination of the facts that a table reads, with its answer."""
    names = inspect.signature(table).parameters
    for values in product((False, True), repeat=len(names)):
        facts = dict(zip(names, values, strict=True))
        yield SimpleNamespace(**facts), table(**facts)


def test_next_step():
    for facts, step in combinations(next_step):
        ends_hold = facts.is_judged and facts.is_holding
        is_idle = not (facts.is_judged or facts.is_unchecked or facts.is_holding)
        # Calls never wait without work that can end the wait.
        assert step is not None or not facts.is_holding, facts
        assert (step == "end hold") == ends_hold, facts
        # The results come before any other evidence, because they may contradict the replay.
        assert (step == "check results") == (facts.is_unchecked and not ends_hold), facts
        # A comparison cannot confirm data that is already known to differ.
        assert (step == "seek evidence") == (facts.is_flagged and is_idle), facts


def test_cause_of_a_repair():
    for facts, cause in combinations(repair_cause):
        may_repair = not (facts.is_halted or facts.is_pausing)
        # Without a verdict, only a checked replay is replaced, and only once the best source can be known.
        may_seek = may_repair and facts.has_replay and facts.knows_members
        may_seek = may_seek and not (facts.is_judged or facts.is_unchecked)
        expected = {
            "halted": facts.is_halted and facts.may_repair_halt,
            "judged": may_repair and facts.is_judged and not facts.is_refusal_unsaved,
            "held": may_seek and facts.is_holding and facts.awaits_copy,
            # A comparison is cheaper than a copy, so served data is copied only as the last resort.
            "uncomparable": may_seek and not facts.is_holding and facts.may_copy and not facts.can_compare,
        }
        assert [name for name, applies in expected.items() if applies] == ([cause] if cause else []), facts


def test_answer_to_a_backup():
    for facts, answer in combinations(backup_answer):
        could_improve = facts.is_flagged and not (facts.stands_apart or facts.is_final)
        may_have_better_member = facts.sees_better or not facts.knows_members
        assert answer.may_copy != (could_improve and may_have_better_member), facts
        # Only a comparison with an original can remove the flag.
        assert answer.needs_comparison == (could_improve and facts.sees_original and facts.can_compare), facts
