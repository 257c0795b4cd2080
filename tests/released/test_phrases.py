"""Released clients and scripts still find their phrases, and today's code does not need them."""

import ast
import importlib
import itertools
import re

import pytest

from support.source import module_name, source_path
from tests.machinery.pages import ROOT
from tests.project.reasons import script_finds
from tests.released.phrases import OF_COMMANDS, OF_NODES
from tests.released.release import python
from totora.reasons import EARLIER_PHRASES, Explanation, Reason

DECISIONS = (
    "tests/project/test_reasons.py",
    "tests/sqlite/test_records.py::test_upgrade_is_advised_only_for_an_older_sqlite",
    "tests/classes/node/simulated/test_timers.py::test_key_is_refused_by_a_cluster_of_the_previous_release",
    "tests/sqlite/test_no_original.py::test_operator_chooses_if_the_members_differ[40-False-1-False]",
    "tests/sqlite/connections/test_pauses.py::test_each_statement_of_a_migration_may_exceed_the_command_timeout[script0]",
)


def sentences_in(file):
    """The strings of a file, except docstrings. Each variable in them is 1."""
    constants = vars(importlib.import_module(module_name(file)))

    def values(node):
        match node:
            case ast.Constant(value=str(text)):
                return [text]
            case ast.JoinedStr():
                return map("".join, itertools.product(*map(values, node.values)))
            case ast.FormattedValue():
                return values(node.value)
            case ast.IfExp():
                return [*values(node.body), *values(node.orelse)]
            case ast.Name() if isinstance(constants.get(node.id), str):
                return [constants[node.id]]
        return ["1"]

    def search(node):
        for child in ast.iter_child_nodes(node):
            if not isinstance(child, ast.Constant | ast.JoinedStr):
                yield from search(child)
            elif not isinstance(node, ast.Expr):
                yield from values(child)

    return search(ast.parse(source_path(file).read_text()))


@pytest.mark.slow
@pytest.mark.parametrize("phrase", OF_NODES + OF_COMMANDS, ids=lambda each: each.words)
def test_released_phrase_stays_and_is_understood_without_a_reason(phrase):
    found = [each for each in sentences_in(phrase.file) if re.search(phrase.pattern or phrase.words, each)]
    assert len(found) == phrase.count, "released clients or scripts decide by this phrase"
    for sentence in found:
        if phrase in OF_NODES:
            assert [each for each in Reason if Explanation(sentence, None).means(each)] == [phrase.reason]
        if phrase.reason in ("busy", "restarting", "last_original"):
            assert script_finds(f"{sentence}\nanother host [reason=other]") == [phrase.reason]
            assert script_finds(f"{sentence} [reason=other]") == []


def test_failed_restore_keeps_its_stored_sentence():
    """The label of a checkpoint stores only the sentence, which is therefore part of its format."""
    stored = "1 cannot be restored: check the settings that __post_init__ and prepare() use"
    assert stored in sentences_in("state/replica/repairing/repair.py")


def test_lost_result_keeps_its_stored_sentences():
    """Replicas compare the outcome of a command, so it has no reason, and its words are part of its format."""
    stored = {"took effect, but its result", "1 took effect, but its result cannot be sent: 1"}
    assert stored <= set(sentences_in("classes/declaring/call_results.py"))


def test_every_phrase_of_the_table_is_pinned():
    assert {each.reason for each in OF_NODES} | {Reason.RESULT_LOST} == set(EARLIER_PHRASES)


@pytest.mark.slow
def test_decisions_hold_with_other_sentences(tmp_path):
    # Without --assert=plain, pytest would load totora with a loader of its own, because totora has a plugin.
    options = (
        "--assert=plain",
        "-p",
        "tests.released.phrases",
        "-p",
        "no:cacheprovider",
        f"--basetemp={tmp_path}",
    )
    assert "deselected" not in python("-m", "pytest", "-q", *options, *DECISIONS, cwd=ROOT)
